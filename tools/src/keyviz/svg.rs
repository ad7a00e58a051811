//! Draws the heat map as an SVG document. Each colour is one path, which keeps the file small.

use std::fmt::Write as _;

use pinion_state::SLOT_COUNT;

use super::{COLUMNS, Heat, Scale, rate_text};

const ROWS: usize = 128;
const LEVELS: usize = 16;
const CELL_WIDTH: usize = 7;
const CELL_HEIGHT: usize = 4;
const LINE_HEIGHT: usize = 18;
/// The edges of the map.
const LEFT: usize = 70;
const TOP: usize = 60;
const RIGHT: usize = LEFT + COLUMNS * CELL_WIDTH;
const BOTTOM: usize = TOP + ROWS * CELL_HEIGHT;
const WIDTH: usize = RIGHT + 130;
/// The colours from light load to the peak.
const RAMP: [[f64; 3]; 4] =
    [[255.0, 240.0, 190.0], [250.0, 160.0, 60.0], [205.0, 40.0, 40.0], [70.0, 0.0, 50.0]];

fn colour(level: usize) -> String {
    let position = (level - 1) as f64 / (LEVELS - 1) as f64 * (RAMP.len() - 1) as f64;
    let below = (position as usize).min(RAMP.len() - 2);
    let mix =
        |at: usize| RAMP[below][at] + (RAMP[below + 1][at] - RAMP[below][at]) * (position - below as f64);
    let [red, green, blue] = [0, 1, 2].map(|at| mix(at) as u8);
    format!("#{red:02x}{green:02x}{blue:02x}")
}

/// Appends text, which must have no control characters.
fn text(svg: &mut String, (x, y): (usize, usize), attributes: &str, content: &str) {
    let content = content.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    let _ = writeln!(svg, r#"<text x="{x}" y="{y}" {attributes}>{content}</text>"#);
}

/// `missing` is the number of nodes that did not answer.
pub(super) fn draw(heat: &Heat, missing: usize) -> String {
    let (rates, keys) = (heat.rates(ROWS, COLUMNS), heat.key_table());
    let scale = Scale::of(&rates, LEVELS);
    let height = BOTTOM + 50 + keys.len() * LINE_HEIGHT;
    let mut svg = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{WIDTH}\" height=\"{height}\" viewBox=\"0 0 {WIDTH} {height}\" \
         font-family=\"sans-serif\" font-size=\"12\">\n<rect width=\"{WIDTH}\" height=\"{height}\" fill=\"white\"/>\n"
    );
    let gap = if missing > 0 { format!(" (nodes missing: {missing})") } else { String::new() };
    text(&mut svg, (LEFT, 30), r#"font-size="17""#, &(heat.title() + &gap));
    draw_cells(&mut svg, &rates, &scale);
    draw_axes(&mut svg, heat);
    draw_legend(&mut svg, &scale);
    for (line, [numbers @ .., name]) in keys.iter().enumerate() {
        let y = BOTTOM + 52 + line * LINE_HEIGHT;
        let weight = if line == 0 { r#"font-weight="bold""# } else { "" };
        for (number, x) in numbers.iter().zip([40, 140, 240, 300]) {
            text(&mut svg, (LEFT + x, y), &format!(r#"text-anchor="end" {weight}"#), number);
        }
        let font =
            if line == 0 { weight } else { r#"font-family="monospace" font-size="11" xml:space="preserve""# };
        text(&mut svg, (LEFT + 320, y), font, name);
    }
    svg + "</svg>\n"
}

fn draw_cells(svg: &mut String, rates: &[Vec<f64>], scale: &Scale) {
    let mut paths = vec![String::new(); LEVELS + 1];
    for (row, rates) in rates.iter().enumerate() {
        let (mut x, y) = (LEFT, TOP + row * CELL_HEIGHT);
        for run in rates.chunk_by(|a, b| scale.level(*a) == scale.level(*b)) {
            let width = run.len() * CELL_WIDTH;
            let _ = write!(paths[scale.level(run[0])], "M{x} {y}h{width}v{CELL_HEIGHT}h-{width}z");
            x += width;
        }
    }
    for (level, path) in paths.iter().enumerate().skip(1).filter(|(_, path)| !path.is_empty()) {
        let _ = writeln!(svg, r#"<path fill="{}" shape-rendering="crispEdges" d="{path}"/>"#, colour(level));
    }
}

fn draw_axes(svg: &mut String, heat: &Heat) {
    let mut lines = format!("M{LEFT} {TOP}H{RIGHT}V{BOTTOM}H{LEFT}z");
    text(svg, (LEFT - 8, TOP - 14), r#"text-anchor="end" font-weight="bold""#, "slot");
    for eighths in 0..=8 {
        let y = TOP + eighths * (BOTTOM - TOP) / 8;
        let slot = (eighths * usize::from(SLOT_COUNT) / 8).min(usize::from(SLOT_COUNT) - 1);
        text(svg, (LEFT - 8, y + 4), r#"text-anchor="end""#, &slot.to_string());
        let _ = write!(lines, "M{LEFT} {y}h-5");
    }
    for quarters in 0..=4 {
        let x = LEFT + quarters * (RIGHT - LEFT) / 4;
        text(svg, (x, BOTTOM + 19), r#"text-anchor="middle""#, &heat.time_label(quarters));
        let _ = write!(lines, "M{x} {BOTTOM}v5");
    }
    let _ = writeln!(svg, r#"<path fill="none" stroke="gray" d="{lines}"/>"#);
}

fn draw_legend(svg: &mut String, scale: &Scale) {
    let (x, step) = (RIGHT + 20, 14);
    text(svg, (x, TOP - 28), r#"font-weight="bold""#, "per second");
    text(svg, (x, TOP - 14), "", &format!("in {} slots", usize::from(SLOT_COUNT) / ROWS));
    for level in 1..=LEVELS {
        let y = TOP + (LEVELS - level) * step;
        let _ =
            writeln!(svg, r#"<rect x="{x}" y="{y}" width="16" height="{step}" fill="{}"/>"#, colour(level));
        if level % 4 == 0 || level == 1 {
            text(svg, (x + 22, y + 11), "", &rate_text(scale.limit(level)));
        }
    }
}
