//! Draws the heat map as text of 80 columns.

use std::fmt::Write as _;

use pinion_state::SLOT_COUNT;

use super::{Heat, Scale, rate_text, time_text};

const ROWS: usize = 32;
const COLUMNS: usize = 60;
/// The character of each level, and its colour among the terminal's 256.
const SHADES: [(char, u8); 6] = [(' ', 0), ('·', 33), ('░', 37), ('▒', 178), ('▓', 208), ('█', 196)];

pub(super) fn draw(heat: &Heat, has_colour: bool) -> String {
    if heat.total() == 0 {
        let (noun, time) = (heat.show.noun(), time_text(heat.seconds as f64));
        return format!(
            "No {noun} in the last {time}. Load appears after 2 seconds, and --last looks further back.\n"
        );
    }
    let rates = heat.rates(ROWS, COLUMNS);
    let scale = Scale::of(&rates, SHADES.len() - 1);
    let shade = |level: usize| match SHADES[level] {
        (shade, colour) if has_colour && level > 0 => format!("\x1b[38;5;{colour}m{shade}\x1b[0m"),
        (shade, _) => shade.to_string(),
    };
    let mut text = format!("{}\n\n slot ┌{}┐ {:>10}\n", heat.title(), "─".repeat(COLUMNS), "mean/s");
    for (row, rates) in rates.iter().enumerate() {
        let cells: String = rates.iter().map(|rate| shade(scale.level(*rate))).collect();
        let mean = rate_text(rates.iter().sum::<f64>() / COLUMNS as f64);
        let _ = writeln!(text, "{:>5} │{cells}│ {mean:>10}", row * usize::from(SLOT_COUNT) / ROWS);
    }
    let times: String = (0..=4).map(|quarters| format!("{:<15}", heat.time_label(quarters))).collect();
    let _ = writeln!(text, "      └{}┘\n      {}\n", "─".repeat(COLUMNS), times.trim_end());
    let legend =
        (1..SHADES.len()).map(|level| format!("  {} {}", shade(level), rate_text(scale.limit(level))));
    let _ = writeln!(text, "per second, up to:{}\n", legend.collect::<String>());
    for [share, reads, writes, slot, name] in heat.key_table() {
        let _ = writeln!(text, "{share:>6}  {reads:>13}  {writes:>13}  {slot:>5}  {name}");
    }
    text
}
