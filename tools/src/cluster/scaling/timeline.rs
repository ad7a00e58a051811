//! What the scheduler saw during the demonstration, as text and as a picture.

use std::time::Instant;

use pinion_bench::plot::{self, Chart, Line, Scale};
use pinion_bench::text::say;
use pinion_server::admin::info::human;
use pinion_shard::scheduler::{Health, NodeOutlook, Outlook};

use crate::cluster::scheduler::outlook;
use crate::cluster::survey::{Contact, Survey};

pub(super) struct Timeline {
    begun: Instant,
    /// The steps, each with the second in which it began.
    steps: Vec<(f64, &'static str)>,
    looks: Vec<(f64, Outlook)>,
    /// The ids of the nodes, in the order in which they joined.
    nodes: Vec<u64>,
}

fn live(outlook: &Outlook) -> impl Iterator<Item = &NodeOutlook> {
    outlook.nodes.iter().filter(|node| node.health == Health::Live)
}

/// The largest difference between a live node and the mean, as a fraction of the mean: of bytes, and of requests.
pub(super) fn spread(outlook: &Outlook) -> [f64; 2] {
    let figures: [fn(&NodeOutlook) -> u64; 2] = [|node| node.bytes, |node| node.load];
    figures.map(|figure| {
        let all = Vec::from_iter(live(outlook).map(|node| figure(node) as f64));
        let mean = (all.iter().sum::<f64>() / all.len() as f64).max(1.0);
        all.iter().map(|one| (one / mean - 1.0).abs()).fold(0.0, f64::max)
    })
}

impl Timeline {
    pub fn new() -> Self {
        Self { begun: Instant::now(), steps: Vec::new(), looks: Vec::new(), nodes: Vec::new() }
    }

    fn now(&self) -> f64 {
        self.begun.elapsed().as_secs_f64()
    }

    pub fn begin(&mut self, step: &'static str) {
        say(format_args!("{:>4.0} s  {step}", self.now()));
        self.steps.push((self.now(), step));
    }

    /// Records the state of the cluster, unless the scheduler lacks reports.
    pub fn look(&mut self, contact: &Contact) -> Option<(Outlook, Survey)> {
        let outlook = outlook(contact).ok().filter(|outlook| outlook.ranges_unreported == 0)?;
        for node in &outlook.nodes {
            if !self.nodes.contains(&node.node) {
                self.nodes.push(node.node);
            }
        }
        self.looks.push((self.now(), outlook.clone()));
        Some((outlook, contact.survey().ok()?))
    }

    pub fn summary(&self, outlook: &Outlook) -> String {
        let [bytes, requests] = spread(outlook).map(|spread| spread * 100.0);
        let nodes = live(outlook).map(|node| format!("{} {}/s", human(node.bytes), node.load));
        format!(
            "{:>4.0} s    {} ranges; nodes: {}; within {bytes:.0} % and {requests:.0} % of the mean",
            self.now(),
            outlook.ranges,
            Vec::from_iter(nodes).join(", ")
        )
    }

    pub fn draw(&self) -> Result<String, String> {
        let of_nodes = |figure: fn(&NodeOutlook) -> f64| {
            let line = |(number, id): (u32, &u64)| {
                let point = |(at, outlook): &(f64, Outlook)| {
                    Some((*at, figure(live(outlook).find(|node| node.node == *id)?)))
                };
                Line::new(&format!("node {number}"), self.looks.iter().filter_map(point).collect())
            };
            (1..).zip(&self.nodes).map(line).collect()
        };
        let ranges = Line::new(
            "ranges",
            self.looks.iter().map(|(at, outlook)| (*at, outlook.ranges as f64)).collect(),
        );
        let steps =
            Vec::from_iter(self.steps.iter().skip(1).map(|(at, step)| format!("at {at:.0} s {step}")));
        let charts = [
            Chart::new(&format!("Ranges: {}", steps.join(", ")), Scale::Seconds, Scale::Count, vec![ranges]),
            Chart::new(
                "MiB per node",
                Scale::Seconds,
                Scale::Count,
                of_nodes(|node| node.bytes as f64 / f64::from(1 << 20)),
            ),
            Chart::new("Requests per node", Scale::Seconds, Scale::Rate, of_nodes(|node| node.load as f64)),
        ];
        plot::draw("One node grows into a cluster, and the ranges follow", &charts)
    }
}
