//! The slowest requests that a server keeps, each with its stages.

use pinion_protocol::resp::reply::Value;

use crate::client::Client;

/// The slowest requests that the server keeps, slowest first, each with the stages that took any time.
///
/// # Errors
/// A sentence that says what the server did not do.
pub fn run(client: &mut Client, count: u32) -> Result<String, String> {
    let reply =
        client.call(&[b"PINION", b"SLOWEST", count.to_string().as_bytes()]).map_err(|e| e.to_string())?;
    let Value::Array(records) = &reply else {
        return Err(format!("PINION SLOWEST was answered with {reply:?}: is this a Pinion server?"));
    };
    let mut out = String::new();
    for record in records {
        out += &slow_request(record).ok_or_else(|| format!("PINION SLOWEST: no request: {record:?}"))?;
    }
    if out.is_empty() {
        out.push_str("No slow requests are recorded: none was served, or latency-tracking is off.\n");
    }
    Ok(out)
}

/// One request of PINION SLOWEST: a line about it, and one for each of its stages that took any time.
fn slow_request(record: &Value) -> Option<String> {
    let Value::Array(fields) = record else { return None };
    let field = |name: &str| {
        fields
            .as_chunks::<2>()
            .0
            .iter()
            .find(|pair| pair[0].text().as_deref() == Some(name))
            .map(|pair| &pair[1])
    };
    let micros = |nanos: i64| nanos as f64 / 1e3;
    let (Value::Array(stages), Value::Array(arguments), Value::Int(core)) =
        (field("stages_ns")?, field("arguments")?, field("core")?)
    else {
        return None;
    };
    let mut durations = Vec::new();
    for pair in stages.as_chunks::<2>().0 {
        let Value::Int(nanos) = pair[1] else { return None };
        durations.push((pair[0].text()?, nanos));
    }
    let (_, mut total) = durations.pop().filter(|(name, _)| name == "total")?;
    // Older servers report no socket waits.
    if let Some(Value::Array(waits)) = field("socket_ns")
        && let [_, Value::Int(receive), _, Value::Int(send)] = waits[..]
    {
        durations.insert(0, ("socket: receive".to_owned(), receive));
        durations.push(("socket: send".to_owned(), send));
        total += receive + send;
    }
    let arguments: Vec<String> = arguments.iter().map(shown).collect();
    let mut out = format!(
        "{:>12.1} us  core {core}  {}  {}\n",
        micros(total),
        field("client")?.text()?,
        arguments.join(" ")
    );
    for (name, nanos) in durations.into_iter().filter(|(_, nanos)| *nanos > 0) {
        let share = nanos as f64 * 100.0 / total.max(1) as f64;
        out += &format!("{:>12.1} us {share:>5.1} %  {name}\n", micros(nanos));
    }
    Some(out)
}

/// An argument on one line, whatever it holds.
fn shown(value: &Value) -> String {
    match value {
        Value::Bulk(Some(bytes)) => bytes.escape_ascii().to_string(),
        other => format!("{other:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn bulk(text: &str) -> Value {
        Value::Bulk(Some(text.as_bytes().to_vec()))
    }

    #[test]
    fn a_slow_request_is_shown_with_the_stages_that_took_time() {
        let stages = [("parse", 0), ("persist", 3_000), ("reply", 1_000), ("total", 4_000)];
        let stages = stages.iter().flat_map(|(name, nanos)| [bulk(name), Value::Int(*nanos)]).collect();
        let record = Value::Array(vec![
            bulk("core"),
            Value::Int(1),
            bulk("client"),
            bulk("127.0.0.1:7"),
            bulk("arguments"),
            Value::Array(vec![bulk("SET"), bulk("a\nb")]),
            bulk("stages_ns"),
            Value::Array(stages),
        ]);
        let lines = slow_request(&record).expect("it is a request");
        let lines: Vec<_> = lines.lines().map(str::trim).collect();
        assert_eq!(lines[0], "4.0 us  core 1  127.0.0.1:7  SET a\\nb");
        assert_eq!(lines[1..], ["3.0 us  75.0 %  persist", "1.0 us  25.0 %  reply"]);
        assert_eq!(slow_request(&Value::Int(1)), None);
        let Value::Array(mut fields) = record else { unreachable!() };
        let waits = vec![bulk("receive"), Value::Int(5_000), bulk("send"), Value::Int(1_000)];
        fields.extend([bulk("socket_ns"), Value::Array(waits)]);
        let lines = slow_request(&Value::Array(fields)).expect("it is a request");
        let lines: Vec<_> = lines.lines().map(str::trim).collect();
        assert_eq!([lines[1], lines[4]], ["5.0 us  50.0 %  socket: receive", "1.0 us  10.0 %  socket: send"]);
    }
}
