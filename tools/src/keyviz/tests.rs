use super::*;

/// A node's reply with reads of one key in the newest column of band 8, which is slot 512.
fn reply(name: Option<&[u8]>, reads: i64) -> Value {
    let grid = |count| {
        let cell = |column, band| Value::Int(if (column, band) == (COLUMNS - 1, 8) { count } else { 0 });
        Value::Array(
            (0..COLUMNS)
                .map(|column| Value::Array((0..BANDS).map(|band| cell(column, band)).collect()))
                .collect(),
        )
    };
    let numbers = [name.map_or(1, <[u8]>::len) as i64, 512, reads, 0].map(Value::Int);
    let key = [Value::Bulk(name.map(<[u8]>::to_vec))].into_iter().chain(numbers).collect();
    Value::Array(vec![grid(reads), grid(0), Value::Array(vec![Value::Array(key)])])
}

fn heat(show: Show, replies: &[Value]) -> Heat {
    let mut heat = Heat::new(600, show);
    replies.iter().for_each(|reply| heat.add(reply).unwrap());
    heat
}

#[test]
fn the_load_of_all_nodes_is_summed() {
    let replies = [reply(Some(b"k"), 300), reply(None, 200), reply(Some(b"k"), 100)];
    let text = terminal::draw(&heat(Show::All, &replies), false);
    let lines: Vec<String> =
        text.lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
    assert_eq!(lines[0], "About 600 requests in the last 10m, by slot and time");
    assert_eq!(lines[3..5], ["0 │ │ 0.0", "512 │ █│ 1.0"]);
    assert_eq!(lines[36], "-10m -7.5m -5m -2.5m now");
    assert!(lines[38].ends_with("█ 60"), "{text}");
    assert_eq!(
        lines[41..],
        ["66.7% 400 0 512 \"k\"", "33.3% 200 0 512 (hidden: this user may not read the key)"]
    );
    assert!(terminal::draw(&heat(Show::Writes, &replies), false).starts_with("No writes in the last 10m"));
    assert_eq!(Heat::new(1, Show::All).add(&Value::Array(vec![Value::Int(1); 3])), None);
}

#[test]
fn key_names_stay_text() {
    let name = [b"\x1b[2J\r\n\0\xff</text><script>&\"", "\u{202e}\u{9b}\u{ffff}é".as_bytes()].concat();
    let heat = heat(Show::All, &[reply(Some(&name), 1)]);
    let (text, svg) = (terminal::draw(&heat, false), svg::draw(&heat, 0));
    assert!(text.contains(r#""\u{1b}[2J\r\n\0\xff</text><script>&\"\u{202e}\u{9b}\u{ffff}é""#), "{text}");
    assert!(svg.contains(r"\xff&lt;/text&gt;&lt;script&gt;&amp;") && !svg.contains("<script"), "{svg}");
    assert!(!(text + &svg).contains(|char: char| char.is_control() && char != '\n'));
}

#[test]
fn times_need_a_unit_and_are_bounded() {
    assert_eq!(["90s", "10m", "6h", "30d"].map(parse_seconds), [90, 600, 21_600, SECONDS_MAX].map(Ok));
    for text in ["", "10", "0s", "31d", "-1m", "1.5h", "99999999999999999d", "é"] {
        assert!(parse_seconds(text).is_err(), "{text}");
    }
}
