//! `pinionctl reset-time`: makes the expiry time of a running server or cluster equal to the wall clock.

use pinion_state::CATALOG_GROUP;

use crate::cluster::survey::{Contact, Survey, within};
use crate::cluster::upkeep::Options;

/// Asks the catalog's leader for a reset, and waits until every group uses the result.
///
/// # Errors
/// Why the reset was refused, or did not reach every group in time.
pub fn run(Options { contact, seconds }: &Options) -> Result<String, String> {
    contact.survey()?;
    let before_ms = within(*seconds, || request(contact))??;
    // The leader accepts another request only after it has committed the first, and then has nothing to do.
    let after_ms = within(*seconds, || {
        request(contact)??;
        common_shift_ms(&contact.survey()?)
    })?;
    let moved_ms = after_ms.saturating_sub(before_ms);
    let seconds = moved_ms.unsigned_abs().saturating_add(500) / 1_000;
    Ok(match moved_ms {
        0 => "expiry time agrees with the wall clock: nothing was changed".to_owned(),
        1.. => format!("expiry time was set back by {seconds} s. Every key keeps its remaining TTL"),
        _ => format!("expiry time was set forward by {seconds} s. Every key keeps its remaining TTL"),
    })
}

/// Sends one request. Returns the time shift before it. The outer error is temporary, the inner one final.
fn request(contact: &Contact) -> Result<Result<i64, String>, String> {
    let survey = contact.survey()?;
    let (leader, replica) = survey.leader(CATALOG_GROUP.0).ok_or("group 0 has no leader")?;
    match contact.order(&leader.address, &["PINION", "RESET-TIME"]) {
        Err(why) if why.contains("TRYAGAIN") => Err(why),
        answer => Ok(answer.map(|()| replica.time_shift_ms)),
    }
}

/// The time shift of the catalog, once the leader of every group has it too.
fn common_shift_ms(survey: &Survey) -> Result<i64, String> {
    let shift_ms = |group| survey.leader(group).map(|(_, replica)| replica.time_shift_ms);
    let wanted = shift_ms(CATALOG_GROUP.0).ok_or("group 0 has no leader")?;
    match survey.groups().into_iter().find(|group| shift_ms(*group) != Some(wanted)) {
        Some(group) => {
            Err(format!("group {group} has not taken the new time. It will when it has a majority"))
        }
        None => Ok(wanted),
    }
}
