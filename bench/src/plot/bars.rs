//! Groups of horizontal bars. Every scale starts at zero.

use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, VPos};

use super::{Area, Drawn, FAINT, GRID, INK, LINES, write};

const WIDTH: i32 = 860;
const MARGIN: i32 = 20;
/// The right edge of the names, and the extent of the longest bar.
const NAMES_END: i32 = 400;
const BARS: (i32, i32) = (410, 770);
const BAR_STEP: i32 = 18;
const GROUP_GAP: i32 = 20;
const PEER: RGBColor = RGBColor(170, 180, 192);

/// One bar, with its name on the left and its label on the right.
pub struct Bar {
    pub name: String,
    pub value: f64,
    pub label: String,
}

/// Bars of the same measure. The first one is highlighted.
pub struct Group {
    pub title: String,
    /// A smaller line below the title.
    pub note: String,
    pub bars: Vec<Bar>,
}

impl Group {
    fn height(&self) -> i32 {
        self.bars.len() as i32 * BAR_STEP + GROUP_GAP
    }

    fn longest(&self) -> f64 {
        self.bars.iter().map(|bar| bar.value).fold(f64::MIN_POSITIVE, f64::max)
    }

    /// In a chart of ratios, `ratio_max` is the end of the common scale.
    fn draw(&self, root: &Area<'_>, top: i32, ratio_max: Option<f64>) -> Drawn {
        let middle = |bar: i32| top + GROUP_GAP / 2 + bar * BAR_STEP + BAR_STEP / 2;
        let (left, right) = ((HPos::Left, VPos::Center), (HPos::Right, VPos::Center));
        write(root, &self.title, (MARGIN, middle(0)), (15.0, INK), left)?;
        write(root, &self.note, (MARGIN, middle(1) + 2), (12.0, FAINT), left)?;
        let longest = ratio_max.unwrap_or_else(|| self.longest());
        let x = |value: f64| BARS.0 + (value / longest * f64::from(BARS.1 - BARS.0)) as i32;
        for (number, bar) in (0..).zip(&self.bars) {
            let (fill, ink) = if number == 0 { (LINES[0], INK) } else { (PEER, FAINT) };
            let (end, y) = (x(bar.value), middle(number));
            write(root, &bar.name, (NAMES_END, y), (12.0, ink), right)?;
            root.draw(&Rectangle::new([(BARS.0, y - 7), (end, y + 7)], fill.filled()))?;
            let label_x = if ratio_max.is_some() { end.max(x(1.0)) } else { end };
            write(root, &bar.label, (label_x + 8, y), (12.0, ink), left)?;
        }
        if ratio_max.is_some() {
            root.draw(&PathElement::new([(x(1.0), top), (x(1.0), top + self.height())], INK))?;
        }
        Ok(())
    }
}

/// Draws the groups below one another, each on its own scale, and returns an SVG document.
pub fn draw(groups: &[Group]) -> Result<String, String> {
    document(groups, None)
}

/// Like [`draw`], but with one scale for all groups and a line at 1.
pub fn draw_ratios(groups: &[Group]) -> Result<String, String> {
    document(groups, Some(groups.iter().map(Group::longest).fold(1.0, f64::max)))
}

fn document(groups: &[Group], ratio_max: Option<f64>) -> Result<String, String> {
    let mut svg = String::new();
    let height = groups.iter().map(Group::height).sum::<i32>() + MARGIN;
    {
        let root = SVGBackend::with_string(&mut svg, (WIDTH as u32, height as u32)).into_drawing_area();
        let drawn = || -> Drawn {
            root.fill(&WHITE)?;
            let mut top = MARGIN / 2;
            for (number, group) in groups.iter().enumerate() {
                if number > 0 {
                    root.draw(&PathElement::new([(MARGIN, top), (WIDTH - MARGIN, top)], GRID))?;
                }
                group.draw(&root, top, ratio_max)?;
                top += group.height();
            }
            Ok(root.present()?)
        };
        drawn().map_err(|error| format!("cannot draw the bar chart: {error}"))?;
    }
    Ok(svg)
}
