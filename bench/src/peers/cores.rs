//! The suite `cores`: the rate of one node with 1, 2, 4 and more cores.
//!
//! The clients are plain ones, so most requests cross from one core to another. Each core adds the same number of
//! connections and keys.

use std::path::Path;

use super::Options;
use super::rows::{closed_loop, value};
use super::suites::quoted;
use crate::compare::figures::median;
use crate::compare::server::Server;
use crate::cpus::Cpus;
use crate::load::keys::Distribution;
use crate::plot::{self, Chart, Line, Scale};
use crate::text::{duration, say, thousands};
use crate::{load, machine};

/// The name that selects it.
pub const NAME: &str = "cores";
const KEYS_PER_CORE: u64 = 200_000;
const MEMORY_MIB_PER_CORE: usize = 512;
/// With fewer CPUs, half of them could not show a second core.
const SEPARATE_CPUS_MIN: usize = 4;

/// The CPUs of the server and those of the clients.
fn divide(allowed: Vec<usize>, server: Option<&Cpus>) -> Result<(Vec<usize>, Vec<usize>), String> {
    let count = if allowed.len() < SEPARATE_CPUS_MIN { allowed.len() } else { allowed.len() / 2 };
    let server = server.map_or_else(|| allowed[..count].to_vec(), |cpus| cpus.0.clone());
    if let Some(cpu) = server.iter().find(|cpu| !allowed.contains(cpu)) {
        return Err(format!(
            "this process may not use CPU {cpu}. Choose --server-cpus from {}",
            Cpus(allowed)
        ));
    }
    let clients = Vec::from_iter(allowed.into_iter().filter(|cpu| !server.contains(cpu)));
    Ok(if clients.is_empty() { (server.clone(), server) } else { (server, clients) })
}

/// The powers of two below `most`, and then `most`.
fn counts(most: usize) -> Vec<usize> {
    (0..).map(|power| 1 << power).take_while(|count| *count < most).chain([most]).collect()
}

/// Runs each workload on a new server. Returns its rates, and its CPU time per request in microseconds.
fn measure(
    options: &Options,
    pinion: &Path,
    (server_cpus, client_cpus): (&[usize], &[usize]),
    workloads: &[(&str, String)],
) -> Result<Vec<(Vec<f64>, f64)>, String> {
    let (cores, list) = (server_cpus.len(), Cpus(server_cpus.to_vec()));
    let memory = MEMORY_MIB_PER_CORE * cores;
    let line = format!(
        "{} --port {{port}} --data-dir {{dir}}/data --cores {list} --memory {memory}MiB",
        quoted(pinion)
    );
    let server = Server::new(&line, "Pinion", &[], None)?;
    let flags = |command: &str| {
        let flags = closed_loop(16, &[command]);
        load::Options {
            address: server.address.clone(),
            cpus: Some(Cpus(client_cpus.iter().copied().take(cores).collect())),
            connections: flags.connections * cores as u32,
            keys: options.keys.unwrap_or(KEYS_PER_CORE) * cores as u64,
            seconds: options.seconds.unwrap_or(2.0),
            ..flags
        }
    };
    let run = |flags: &load::Options| {
        let report = load::run(flags).map_err(|error| error.to_string())?;
        report.complaint().map_or(Ok(report), Err)
    };
    let fill = load::Options { is_unordered: true, ..flags(&format!("SET __key__ {}", value())) };
    run(&load::Options { distribution: Some(Distribution::Sequential), requests: Some(fill.keys), ..fill })?;
    let mut results = Vec::new();
    for (_, command) in workloads {
        let (mut rates, mut requests, before) = (Vec::new(), 0.0, server.cpu_nanos().unwrap_or(0));
        for seed in (2..).take(options.pairs as usize) {
            if !options.busy {
                machine::let_disks_settle();
            }
            let report = run(&load::Options { seed, ..flags(command) })?;
            rates.push(report.rate());
            requests += report.operations() as f64;
        }
        let cpu_nanos = server.cpu_nanos().unwrap_or(0).saturating_sub(before);
        results.push((rates, cpu_nanos as f64 / 1e3 / requests.max(1.0)));
    }
    Ok(results)
}

/// Prints the table, and returns the chart.
pub fn run(options: &Options, pinion: &Path) -> Result<String, String> {
    let allowed =
        affinity::get_thread_affinity().map_err(|e| format!("cannot read the CPU affinity: {e}"))?;
    let (server_cpus, client_cpus) = divide(allowed, options.server_cpus.as_ref())?;
    say(format_args!(
        "server on CPUs {}, clients on {}\n",
        Cpus(server_cpus.clone()),
        Cpus(client_cpus.clone())
    ));
    say(
        "| Workload | Cores | Rate (spread) | Times one core | Server CPU per request |\n|---|---|---|---|---|",
    );
    let workloads =
        [("GET, P16", "GET __key__".to_owned()), ("Durable SET, P16", format!("SET __key__ {}", value()))];
    let mut points = vec![Vec::<(f64, f64)>::new(); workloads.len()];
    for cores in counts(server_cpus.len()) {
        let results = measure(options, pinion, (&server_cpus[..cores], &client_cpus), &workloads)?;
        for (((title, _), (rates, cpu_micros)), points) in workloads.iter().zip(results).zip(&mut points) {
            let rate = median(&rates);
            points.push((cores as f64, rate));
            let [low, high] =
                [f64::min, f64::max].map(|pick| thousands(rates.iter().copied().fold(rate, pick)));
            let (times, cpu) = (rate / points[0].1, duration(cpu_micros));
            say(format_args!(
                "| {title} | {cores} | {}/s ({low}–{high}) | {times:.2} | {cpu} |",
                thousands(rate)
            ));
        }
    }
    let chart = |((title, _), points): (&(&str, String), Vec<(f64, f64)>)| {
        let linear = points.iter().map(|&(cores, _)| (cores, cores * points[0].1)).collect();
        let lines = vec![Line::new("measured", points).marked(), Line::new("linear", linear)];
        Chart::new(&format!("{title}, by cores"), Scale::Count, Scale::Rate, lines)
    };
    plot::draw("Requests per second of one node", &Vec::from_iter(workloads.iter().zip(points).map(chart)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clients_get_their_own_cpus_if_there_are_enough() {
        assert_eq!(divide(vec![0, 1], None), Ok((vec![0, 1], vec![0, 1])));
        assert_eq!(divide(vec![2, 3, 4, 5, 6], None), Ok((vec![2, 3], vec![4, 5, 6])));
        assert_eq!(divide(vec![0, 1, 2, 3], Some(&Cpus(vec![3, 0, 1]))), Ok((vec![3, 0, 1], vec![2])));
        assert!(divide(vec![0, 1], Some(&Cpus(vec![2]))).is_err_and(|text| text.contains("CPU 2")));
        assert_eq!([1, 4, 6].map(counts), [vec![1], vec![1, 2, 4], vec![1, 2, 4, 6]]);
    }
}
