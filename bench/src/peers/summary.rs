//! Sums up the scoreboard: the geometric mean and the worst row of each family, and charts of the ratios.

use super::rows::Suite;
use super::scoreboard::Family;
use super::table::Outcome;
use crate::plot::bars::{self, Bar, Group};

/// The length of a ratio of 1 in the text chart, and that of the longest bar.
const UNIT_COLUMNS: usize = 20;
const COLUMNS_MAX: usize = 60;

/// The measured rows of one family. There is at least one.
pub struct Score {
    pub title: String,
    /// The number of rows that the family has, measured or not.
    pub rows_total: usize,
    /// The title and the median ratio of each row.
    pub rows: Vec<(String, f64)>,
}

impl Score {
    /// The scores of the families that occur in `outcomes`.
    pub fn collect(outcomes: &[Outcome]) -> Vec<Self> {
        let score = |family: Family| {
            let own = outcomes.iter().filter(|outcome| outcome.suite == Suite::Scoreboard(family));
            let rows = own.map(|outcome| (outcome.title.clone(), outcome.ratio().0)).collect();
            Self { title: family.title().to_owned(), rows_total: family.rows().len(), rows }
        };
        Family::ALL.into_iter().map(score).filter(|score| !score.rows.is_empty()).collect()
    }

    fn mean(&self) -> f64 {
        (self.rows.iter().map(|(_, ratio)| ratio.ln()).sum::<f64>() / self.rows.len() as f64).exp()
    }

    /// Shows whether the mean lacks rows that failed or were not selected.
    fn coverage(&self) -> String {
        format!("{} of {}", self.rows.len(), self.rows_total)
    }

    fn line(&self) -> String {
        let (worst, ratio) = self.rows.iter().min_by(|a, b| a.1.total_cmp(&b.1)).expect("a score has a row");
        let ratio = crate::text::ratio(*ratio);
        format!("| {} | {} | {:.2} | {ratio}: {worst} |", self.title, self.coverage(), self.mean())
    }

    fn group(&self) -> Group {
        let bar =
            |name: &str, value: f64| Bar { name: name.to_owned(), value, label: format!("{value:.2}×") };
        let mut bars = vec![bar("Geometric mean", self.mean())];
        bars.extend(self.rows.iter().map(|(title, ratio)| bar(title, *ratio)));
        let note = format!("{} rows; the line is the peer", self.coverage());
        Group { title: self.title.clone(), note, bars }
    }
}

/// A chart of all rows, followed by a Markdown table of the families.
pub fn text(scores: &[Score]) -> String {
    let mut lines = vec!["Rate relative to the peer, which is at the line:".to_owned()];
    for (title, ratio) in scores.iter().flat_map(|score| &score.rows) {
        let bar = "#".repeat(((ratio * UNIT_COLUMNS as f64).round() as usize).min(COLUMNS_MAX));
        let (below, above) = bar.split_at(bar.len().min(UNIT_COLUMNS));
        lines.push(format!("  {title:<28}{ratio:5.2} {below:<UNIT_COLUMNS$}|{above}"));
    }
    lines.push(format!("\n{}", table(scores)));
    lines.join("\n")
}

/// A Markdown table with the mean and the worst row of each family.
pub fn table(scores: &[Score]) -> String {
    let mut lines = vec!["| Family | Rows | Geometric mean | Worst row |\n|---|---|---|---|".to_owned()];
    lines.extend(scores.iter().map(Score::line));
    lines.join("\n")
}

/// The means and the rows, as an SVG document.
pub fn chart(scores: &[Score]) -> Result<String, String> {
    bars::draw_ratios(&scores.iter().map(Score::group).collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_family_shows_its_geometric_mean_and_its_worst_row() {
        let rows =
            [("fast", 2.0), ("slow", 0.125), ("half", 0.5)].map(|(title, ratio)| (title.into(), ratio));
        let scores = [Score { title: "Scripts".to_owned(), rows_total: 4, rows: rows.to_vec() }];
        let text = text(&scores);
        assert!(text.ends_with("| Scripts | 3 of 4 | 0.50 | 0.12: slow |"), "{text}");
        assert!(text.contains(" 0.50 ##########          |\n"), "{text}");
        let svg = chart(&scores).unwrap();
        assert!(["Geometric mean", "slow", "2.00×"].iter().all(|label| svg.contains(label)), "{svg}");
    }
}
