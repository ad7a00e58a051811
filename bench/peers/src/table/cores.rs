//! What a second core brings: the server and the load on it confined to one core, against both on two.
//!
//! Judged is the load of which no request crosses from one CPU to another (`--near`), as on one core none does: each core serves
//! as many clients as the only one. What clients get that send to both cores from either CPU is shown beside it: the kernel then
//! wakes threads on the other CPU, which costs the clients as much more as the server.
//!
//! What the machine itself allows is shown, too: two servers of one core each, which share nothing but the disk.

use std::cell::RefCell;
use std::collections::VecDeque;

use super::process::{Server, figures, words};
use super::rows::Place;
use super::{Promise, Row, Side, wanted};

/// Ports of the servers, far from the usual ones.
const ONE_PORT: u16 = 17_604;
const TWO_PORT: u16 = 17_605;
const OTHER_PORT: u16 = 17_609;

/// A server, where it and the load on it run, and the CPU that it took for a request in each run so far.
struct Confined<'a> {
    place: &'a Place<'a>,
    server: Server,
    cpus: &'static str,
    micros: RefCell<VecDeque<f64>>,
}

impl<'a> Confined<'a> {
    fn start(place: &'a Place<'a>, cpus: &'static str, port: u16) -> Result<Self, String> {
        let name = format!("pinion-on-{cpus}");
        let dir = place.fresh_dir(&name)?;
        // Each core has a port of its own, so that a request reaches the core that owns its key.
        let line = format!(
            "--port {port} --cores {cpus} --memory 6GiB --cluster-enabled yes --core-ports 0 --data-dir {}",
            dir.display()
        );
        let server = Server::start(&place.program("pinion"), &words(&line), port, cpus, &place.log(&name))?;
        let micros = RefCell::default();
        let confined = Self { place, server, cpus, micros };
        confined.load("--operation fill --pipeline 64", "rate")?;
        Ok(confined)
    }

    fn arguments(&self, more: &str) -> Vec<String> {
        let (port, cpus, options) = (self.server.port, self.cpus, self.place.options);
        let (keys, seconds) = (options.keys, options.seconds);
        words(&format!(
            "load --address 127.0.0.1:{port} --cluster --cpus {cpus} --keys {keys} --seconds {seconds} {more}"
        ))
    }

    /// The rates of this server and another one, loaded at the same time, together.
    fn rate_beside(&self, other: &Self, more: &str) -> Result<f64, String> {
        let (program, arguments) = (self.place.program("pinion-bench"), other.arguments(more));
        std::thread::scope(|scope| {
            let others = scope.spawn(|| figures(&program, &arguments)?.get("rate"));
            Ok(self.load(more, "rate")? + others.join().expect("a load does not panic")?)
        })
    }

    fn load(&self, more: &str, figure: &str) -> Result<f64, String> {
        let before = self.server.cpu_nanos();
        let found = figures(&self.place.program("pinion-bench"), &self.arguments(more))?;
        if found.get("errors")? > 0.0 || found.get("moved")? > 0.0 {
            return Err(format!("{} errors, {} redirections", found.get("errors")?, found.get("moved")?));
        }
        let micros = (self.server.cpu_nanos() - before) as f64 / found.get("ops")? / 1e3;
        self.micros.borrow_mut().push_back(micros);
        found.get(figure)
    }

    /// The CPU of the next run whose rate was told.
    fn next_micros(&self) -> Result<f64, String> {
        self.micros.borrow_mut().pop_front().ok_or_else(|| "the rate was not measured".to_owned())
    }
}

/// GET and SET of cluster clients: rates, and the server's CPU for a request in the same runs.
pub fn rows(place: &Place<'_>, emit: &mut dyn FnMut(Row<'_>)) {
    let title = |(operation, pipeline, near): (&str, u32, bool)| {
        let clients = if near { "cluster clients near their core" } else { "cluster clients" };
        format!("{} on two cores, {clients}, P{pipeline}; theirs = on one core", operation.to_uppercase())
    };
    let all = ["get", "set"].into_iter().flat_map(|operation| {
        [(operation, 1, true), (operation, 1, false), (operation, 16, true), (operation, 16, false)]
    });
    let asked: Vec<_> = all.filter(|row| wanted(place.options, &title(*row))).collect();
    if asked.is_empty() {
        return;
    }
    let started = Confined::start(place, "0,1", TWO_PORT)
        .and_then(|two| Ok((two, Confined::start(place, "0", ONE_PORT)?)));
    let (two, one) = match started {
        Ok(servers) => servers,
        Err(error) => return super::rows::failed("two cores", error, emit),
    };
    for row @ (operation, pipeline, near) in asked {
        let near_flag = if near { "--near" } else { "" };
        let load = format!("--operation {operation} --pipeline {pipeline} {near_flag}");
        two.micros.borrow_mut().clear();
        one.micros.borrow_mut().clear();
        let name = title(row);
        let (ours, theirs): (Side<'_>, Side<'_>) =
            (Box::new(|| two.load(&load, "rate")), Box::new(|| one.load(&load, "rate")));
        emit(Row {
            name: name.clone(),
            unit: "ops/s",
            promise: if near { Promise::AtLeast(1.6, 1.9) } else { Promise::Shown },
            ours,
            theirs,
        });
        let (ours, theirs): (Side<'_>, Side<'_>) =
            (Box::new(|| two.next_micros()), Box::new(|| one.next_micros()));
        let name = format!("server CPU per request, {name}");
        emit(Row {
            name,
            unit: "us",
            promise: if near { Promise::AtMost(1.2, 1.05) } else { Promise::Shown },
            ours,
            theirs,
        });
    }
    unshared(place, &two, &one, emit);
}

/// Durable writes of two servers that share nothing but the machine, against one of them and against the server of two cores.
fn unshared(place: &Place<'_>, two: &Confined<'_>, one: &Confined<'_>, emit: &mut dyn FnMut(Row<'_>)) {
    const LOAD: &str = "--operation set --near";
    let name = "SET on two cores, two servers of one core each, P1; theirs = one of them".to_owned();
    if !wanted(place.options, &name) {
        return;
    }
    let other = match Confined::start(place, "1", OTHER_PORT) {
        Ok(other) => other,
        Err(error) => return super::rows::failed(&name, error, emit),
    };
    let both = || -> Side<'_> { Box::new(|| one.rate_beside(&other, LOAD)) };
    let (unit, promise) = ("ops/s", Promise::Shown);
    emit(Row { name, unit, promise, ours: both(), theirs: Box::new(|| one.load(LOAD, "rate")) });
    let name = "SET on two cores, one server, P1; theirs = two servers of one core each".to_owned();
    emit(Row { name, unit, promise, ours: Box::new(|| two.load(LOAD, "rate")), theirs: both() });
}
