//! The scheduler: decides which ranges split, merge and move.
//!
//! Every core reports its replicas to the catalog's leader. That node joins the reports with the
//! catalog, and a pure function turns the result into requests. `docs/internals/ranges.md` gives
//! the rules and their reasons.
//!
//! | module | job |
//! |---|---|
//! | `settings` | the values of the cluster-wide settings |
//! | `report` | what a core reports, and when |
//! | `history` | what the leader remembers of the reports |
//! | `space` | its estimate of the disk space of a node |
//! | `leader` | runs the planner on the catalog, and explains it to operators |
//! | `view` | the planner's input and output |
//! | `planner` | the order of the rules, and their shared accounts and limits |
//! | `replicas`, `ranges`, `balance` | the rules |
//!
//! | invariant | requirement |
//! |---|---|
//! | two ranges merge only far below the limits at which their union splits | S8 |
//! | only repair and decommissioning touch a range within its cooldown | S8 |
//! | no weight depends on which voter leads | S8 |
//! | every balancing move lowers one sum of squares | S9 |

mod balance;
mod history;
mod leader;
mod planner;
mod ranges;
mod replicas;
pub(crate) mod report;
mod settings;
mod space;
#[cfg(test)]
mod tests;
mod view;

pub(crate) use leader::{Context, Scheduler};
pub use leader::{Intent, NodeOutlook, Outlook};
pub(crate) use settings::Settings;
pub use view::Health;
