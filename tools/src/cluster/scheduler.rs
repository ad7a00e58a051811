//! The scheduler, for operators: its plan, the cluster-wide settings, and decommissioning.

use std::fmt::Write as _;

use clap::Args;
use pinion_bench::text::say;
use pinion_config::parse_size;
use pinion_server::admin::info::human;
use pinion_shard::scheduler::{Health, Intent, NodeOutlook, Outlook};
use pinion_state::CATALOG_GROUP;
use pinion_state::catalog::settings::SETTINGS;
use pinion_state::catalog::settings::{Setting, Unit};
use pinion_state::catalog::{Catalog, Request};

use super::survey::{Contact, within};
use super::{catalog, upkeep};

/// The units of durations, the largest first.
const TIME_UNITS: [(&str, u64); 5] =
    [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000), ("ms", 1)];
/// How long `plan` waits for the catalog to have a leader, in seconds.
const ELECTION_SECONDS: u64 = 5;

/// The flags of `cluster plan`.
#[derive(Debug, Args)]
pub struct PlanOptions {
    /// The node to ask
    #[command(flatten)]
    pub contact: Contact,
    /// Print one JSON object
    #[arg(long)]
    pub json: bool,
}

/// The arguments of `cluster settings`.
#[derive(Debug, Args)]
pub struct SettingsOptions {
    /// The setting. Without it, all are shown
    pub name: Option<String>,
    /// Its new value, such as no, 5, 256MiB or 10m. `default` removes an earlier value
    pub value: Option<String>,
    /// The node to ask
    #[command(flatten)]
    pub options: upkeep::Options,
}

/// The arguments of `cluster decommission`.
#[derive(Debug, Args)]
pub struct DecommissionOptions {
    /// Id or address of the node
    pub node: String,
    /// Let the node receive replicas again
    #[arg(long)]
    pub cancel: bool,
    /// The node to ask
    #[command(flatten)]
    pub options: upkeep::Options,
}

pub(super) fn outlook(contact: &Contact) -> Result<Outlook, String> {
    let survey = contact.survey()?;
    let (leader, _) = survey
        .leader(CATALOG_GROUP.0)
        .ok_or("the catalog has no leader: check `pinionctl cluster status`")?;
    let address = &leader.address;
    let reply = contact.login.connect(address)?.call(&[b"PINION", b"PLAN"]);
    let reply = reply.map_err(|error| format!("{address}: {error}"))?;
    let parsed = reply.text().and_then(|text| serde_json::from_str(&text).ok());
    parsed.ok_or_else(|| format!("{address}: PINION PLAN was answered {reply:?}"))
}

/// Shows the nodes as the scheduler sees them, the running jobs, and those that it intends.
///
/// # Errors
/// If the catalog's leader does not answer.
pub fn plan(PlanOptions { contact, json }: &PlanOptions) -> Result<String, String> {
    let catalog = catalog::read(contact)?;
    let outlook = within(ELECTION_SECONDS, || outlook(contact))?;
    if *json {
        return serde_json::to_string_pretty(&outlook).map_err(|error| error.to_string());
    }
    let mut text =
        "node          zone          replicas     bytes  requests/s  free disk  state\n".to_owned();
    for node in &outlook.nodes {
        let NodeOutlook { node: id, replicas, load, .. } = node;
        let zone = if node.zone.is_empty() { "-" } else { &node.zone };
        let (bytes, free) = (human(node.bytes), human(node.free_bytes));
        let health = match node.health {
            Health::Live => "live",
            Health::Silent => "silent",
            Health::Dead => "dead",
        };
        let leaving = if node.is_leaving { ", decommissioning" } else { "" };
        let _ = writeln!(
            text,
            "{id:012x}  {zone:<12}  {replicas:>8}  {bytes:>8}  {load:>10}  {free:>9}  {health}{leaving}"
        );
    }
    let _ =
        writeln!(text, "\nranges: {}, replication factor: {}", outlook.ranges, outlook.replication_factor);
    if !outlook.is_on {
        text += "The scheduler is off and starts no job: `pinionctl cluster settings scheduler yes` turns it on.\n";
    }
    if outlook.ranges_unreported > 0 {
        let _ =
            writeln!(text, "Ranges that wait for a report of their leader: {}", outlook.ranges_unreported);
    }
    let lines =
        |intents: &[Intent]| intents.iter().map(|it| format!("{}: {}", it.kind.name(), it.reason)).collect();
    let sections: [(&str, Vec<String>); 4] = [
        ("Running", catalog.running().map(|(id, job)| format!("job {id}: {}", job.reason)).collect()),
        ("Next", lines(&outlook.next)),
        ("After the cooldown", lines(&outlook.later)),
        ("Blocked", outlook.obstacles.clone()),
    ];
    for (title, lines) in sections.iter().filter(|(_, lines)| !lines.is_empty()) {
        let _ = writeln!(text, "\n{title}:\n  {}", lines.join("\n  "));
    }
    if sections.iter().all(|(_, lines)| lines.is_empty()) {
        text += "\nNothing is planned.";
    }
    Ok(text)
}

fn show(unit: Unit, value: u64) -> String {
    let scaled = |units: &[(&str, u64)]| {
        let (name, size) =
            units.iter().find(|(_, size)| value.is_multiple_of(*size) && value > 0).unwrap_or(&("", 1));
        format!("{}{name}", value / size)
    };
    match unit {
        Unit::Switch => if value == 0 { "no" } else { "yes" }.to_owned(),
        Unit::Count => value.to_string(),
        Unit::Bytes => scaled(&[("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)]),
        Unit::Millis => scaled(&TIME_UNITS),
    }
}

/// `None` stands for the default.
fn parse(setting: &Setting, text: &str) -> Result<Option<u64>, String> {
    let in_unit =
        |(name, size): &(&str, u64)| text.strip_suffix(name)?.parse::<u64>().ok()?.checked_mul(*size);
    let value = match setting.unit {
        _ if text == "default" => return Ok(None),
        Unit::Switch => {
            ["no", "yes"].into_iter().zip(0..).find(|(word, _)| *word == text).map(|(_, value)| value)
        }
        Unit::Count => text.parse().ok(),
        Unit::Bytes => parse_size(text),
        Unit::Millis => TIME_UNITS.iter().find_map(in_unit),
    };
    value.filter(|value| (setting.min..=setting.max).contains(value)).map(Some).ok_or_else(|| {
        let [min, max] = [setting.min, setting.max].map(|value| show(setting.unit, value));
        let choice =
            if setting.unit == Unit::Switch { "yes, no".to_owned() } else { format!("{min} to {max}") };
        format!("{} cannot be {text:?}: give {choice} or `default`", setting.name)
    })
}

/// Shows the cluster-wide settings, or changes one.
///
/// # Errors
/// If the name or the value is wrong, or the catalog does not change in time.
pub fn settings(SettingsOptions { name, value, options }: &SettingsOptions) -> Result<String, String> {
    let named = |name: &str| {
        Setting::named(name).ok_or_else(|| {
            format!("there is no cluster-wide setting {name:?}: `pinionctl cluster settings` lists them")
        })
    };
    let chosen = name.as_deref().map(named).transpose()?;
    let catalog = match chosen.zip(value.as_ref()) {
        Some((setting, text)) => {
            let value = parse(setting, text)?;
            let request = Request::Set { name: setting.name.to_owned(), value };
            let find = |it: &Catalog| (it.settings.get(setting.name).copied() == value).then(|| it.clone());
            catalog::submit(&options.contact, options.seconds, &request, find)?
        }
        None => catalog::read(&options.contact)?,
    };
    let line = |setting: &Setting| {
        let value =
            setting.value(&catalog.settings).map_or("auto".to_owned(), |value| show(setting.unit, value));
        let origin = if catalog.settings.contains_key(setting.name) { "set" } else { "default" };
        format!("{:<18}  {value:>7}  {origin:<7}  {}\n", setting.name, setting.help)
    };
    Ok(chosen.map_or_else(|| SETTINGS.iter().map(line).collect(), line))
}

/// Marks a node as leaving, and waits until it has no replica of a data group.
///
/// # Errors
/// If too few nodes would remain, or no replica moves within the timeout.
pub fn decommission(
    DecommissionOptions { node, cancel, options }: &DecommissionOptions,
) -> Result<String, String> {
    let contact = &options.contact;
    let (id, is_leaving) = (contact.survey()?.named(node)?.id, !cancel);
    if is_leaving {
        let Outlook { nodes, replication_factor, .. } = within(ELECTION_SECONDS, || outlook(contact))?;
        let others = nodes.iter().filter(|other| other.node != id && !other.is_leaving).count();
        if others < replication_factor {
            return Err(format!(
                "{others} nodes would remain, and the replication factor is {replication_factor}: add a node first"
            ));
        }
    }
    let is_marked =
        |catalog: &Catalog| catalog.nodes.get(&id).is_some_and(|record| record.is_leaving) == is_leaving;
    let request = Request::Decommission { node: id, is_leaving };
    catalog::submit(contact, options.seconds, &request, |catalog| is_marked(catalog).then_some(()))?;
    if !is_leaving {
        return Ok(format!("node {id:012x} may receive replicas again"));
    }
    let mut left = usize::MAX;
    while left > 0 {
        left = within(options.seconds, || fewer_replicas(contact, id, left))?;
        say(format_args!("replicas left on node {id:012x}: {left}"));
    }
    within(options.seconds, || contact.check_objects(Some(id)))
        .map_err(|why| format!("{why}. Run this command again to wait longer"))?;
    Ok(format!(
        "node {id:012x} holds no data. Remove it with `pinionctl cluster remove {id:012x}`, and then stop it"
    ))
}

/// The replicas that remain on a leaving node, if they are fewer than `before`.
fn fewer_replicas(contact: &Contact, id: u64, before: usize) -> Result<usize, String> {
    let outlook = outlook(contact)?;
    let node = outlook.nodes.iter().find(|node| node.node == id && node.is_leaving);
    let replicas = node.ok_or_else(|| format!("node {id:012x} is no longer being decommissioned"))?.replicas;
    // A range without a report may have a replica there.
    if replicas < before && (replicas > 0 || outlook.ranges_unreported == 0) {
        return Ok(replicas);
    }
    let cause = if outlook.is_on {
        outlook.obstacles.first().map(String::as_str)
    } else {
        Some("the scheduler is off")
    };
    let cause = cause.unwrap_or("no move has ended");
    Err(format!("{cause}. The node stays marked, and `pinionctl cluster plan` shows the progress"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shown_values_parse_back_and_bad_ones_name_the_range() {
        for setting in &SETTINGS {
            for value in [setting.min, setting.max].into_iter().chain(setting.default) {
                assert_eq!(parse(setting, &show(setting.unit, value)), Ok(Some(value)), "{setting:?}");
            }
            assert_eq!(parse(setting, "default"), Ok(None));
        }
        for text in ["600", "1ms", "-1s", "99999999999999999d", ""] {
            let error = parse(Setting::named("dead-after").unwrap(), text).unwrap_err();
            assert!(error.ends_with("give 1s to 365d or `default`"), "{error}");
        }
    }
}
