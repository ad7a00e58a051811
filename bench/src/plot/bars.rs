//! Groups of horizontal bars. Each group has its own scale, which starts at zero.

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

    fn draw(&self, root: &Area<'_>, top: i32) -> Drawn {
        let middle = |bar: i32| top + GROUP_GAP / 2 + bar * BAR_STEP + BAR_STEP / 2;
        let (left, right) = ((HPos::Left, VPos::Center), (HPos::Right, VPos::Center));
        write(root, &self.title, (MARGIN, middle(0)), (15.0, INK), left)?;
        write(root, &self.note, (MARGIN, middle(1) + 2), (12.0, FAINT), left)?;
        let longest = self.bars.iter().map(|bar| bar.value).fold(f64::MIN_POSITIVE, f64::max);
        for (number, bar) in (0..).zip(&self.bars) {
            let (fill, ink) = if number == 0 { (LINES[0], INK) } else { (PEER, FAINT) };
            let (end, y) =
                (BARS.0 + (bar.value / longest * f64::from(BARS.1 - BARS.0)) as i32, middle(number));
            write(root, &bar.name, (NAMES_END, y), (12.0, ink), right)?;
            root.draw(&Rectangle::new([(BARS.0, y - 7), (end, y + 7)], fill.filled()))?;
            write(root, &bar.label, (end + 8, y), (12.0, ink), left)?;
        }
        Ok(())
    }
}

/// Draws the groups below one another, and returns an SVG document.
pub fn draw(groups: &[Group]) -> Result<String, String> {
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
                group.draw(&root, top)?;
                top += group.height();
            }
            Ok(root.present()?)
        };
        drawn().map_err(|error| format!("cannot draw the bar chart: {error}"))?;
    }
    Ok(svg)
}
