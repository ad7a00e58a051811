//! The names that programs and scripts rely on. None of a release may disappear, and new ones may appear.
//!
//! Each file in `tools/testdata/compat/surface` lists one kind of name. At a release, add the new names:
//!
//! ```text
//! PINION_BLESS=release cargo test --workspace --test it compat::surface -- --include-ignored
//! ```
#![expect(clippy::disallowed_types, reason = "an HTTP client for the admin port")]

#[path = "../../../src/pinionctl.rs"]
#[expect(dead_code, reason = "only the definition of the command line is used")]
mod pinionctl;

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::process::Command;

use clap::CommandFactory;
use pinion_config::{Kind, SETTINGS};
use pinion_protocol::resp::reply::Value;
use pinion_tools::cluster::survey::within;
use pinion_tools::faults::site::Site;
use serde_json::Value as Json;

use super::nodes::{self, Connection, WAIT_SECONDS};
use super::{recorded, stores, transcript};
use crate::{built, oracle, tree};

type Names = BTreeSet<String>;

/// Fails if `current` lacks a name of the snapshot `kind`.
#[track_caller]
fn assert_kept(kind: &str, current: &Names) {
    let path = super::testdata(&format!("surface/{kind}.txt"));
    let released: Names = tree::text(&path).lines().map(str::to_owned).collect();
    if std::env::var("PINION_BLESS").is_ok_and(|value| value == "release") {
        let lines: String = released.union(current).flat_map(|name| [name, "\n"]).collect();
        std::fs::write(&path, lines).expect("the snapshot is writable");
    } else {
        assert!(!released.is_empty(), "{} is empty", path.display());
    }
    let missing: Vec<&String> = released.difference(current).collect();
    assert!(missing.is_empty(), "released names of {kind}.txt have disappeared: {missing:#?}");
}

/// Adds the subcommands, flags, positional arguments, variables and value names of `command`.
fn add_flags(names: &mut Names, path: &str, command: &clap::Command) {
    names.insert(path.to_owned());
    for argument in command.get_arguments() {
        let longs = argument.get_long().into_iter().chain(argument.get_all_aliases().unwrap_or_default());
        let shorts =
            argument.get_short().into_iter().chain(argument.get_all_short_aliases().unwrap_or_default());
        let spellings = (longs.map(|long| format!("--{long}")))
            .chain(shorts.map(|short| format!("-{short}")))
            .chain(argument.get_index().map(|index| format!("<argument {index}>")));
        for spelling in spellings {
            names.insert(format!("{path} {spelling}"));
            if let Some(variable) = argument.get_env() {
                names.insert(format!("{path} {spelling} ${}", variable.display()));
            }
            for value in argument.get_possible_values() {
                names.extend(value.get_name_and_aliases().map(|value| format!("{path} {spelling}={value}")));
            }
        }
    }
    for subcommand in command.get_subcommands().filter(|subcommand| subcommand.get_name() != "help") {
        for name in subcommand.get_all_aliases().chain([subcommand.get_name()]) {
            add_flags(names, &format!("{path} {name}"), subcommand);
        }
    }
}

/// B4: all four programs accept the subcommands and flags of the release.
#[test]
fn released_flags_remain() {
    let mut names = Names::new();
    for mut program in pinion_tools::programs::definitions(pinionctl::Arguments::command()) {
        program.build();
        add_flags(&mut names, program.get_name(), &program);
    }
    assert_kept("flags", &names);
}

/// B4: each setting keeps its file key, its variable and its choices, and stays reloadable.
#[test]
fn released_settings_remain() {
    let mut names = Names::new();
    for setting in SETTINGS {
        let key = setting.key();
        names.insert(format!("{key} ${}", setting.variable()));
        if setting.reloads {
            names.insert(format!("{key} is reloadable"));
        }
        if let Kind::Choice(choices) = setting.kind {
            names.extend(choices.iter().map(|choice| format!("{key} = {choice}")));
        }
    }
    assert_kept("settings", &names);
}

/// B4: the gRPC services keep their methods, and their messages keep their fields.
#[test]
fn released_grpc_definitions_remain() {
    let mut names = Names::new();
    for (_, path) in tree::files("proto") {
        let (source, file) = (tree::text(&path), path.file_name().expect("it is a file").to_string_lossy());
        let mut scopes = vec![&*file];
        for line in source.lines().filter_map(|line| line.split("//").next()).map(str::trim) {
            if let Some(scope) = line.strip_suffix(" {") {
                scopes.push(scope);
            } else if line == "}" {
                scopes.pop();
            } else if !line.is_empty() && !line.starts_with("import ") {
                names.insert(format!("{}: {line}", scopes.join(": ")));
            }
        }
    }
    assert_kept("grpc", &names);
}

/// The name of an archive of the last release.
fn last_store(kind: &str) -> String {
    let [.., (release, _)] = recorded::RELEASES;
    format!("{release}-{kind}")
}

/// A running cluster on the stores of the last release, which has served a few requests.
struct Cluster {
    site: Site,
    admin_port: u16,
    _running: Vec<pinion_tools::process::Running>,
}

impl Cluster {
    fn start(program: &Path, dir: &Path) -> Self {
        let answers = recorded::unpack(&last_store("cluster"), dir);
        let (mut site, admin_port) = (nodes::site(program, dir, 3), nodes::unused_port());
        nodes::add_gateways(&mut site);
        for (server, ..) in &mut site.servers {
            server.arguments.extend(["--cluster-enabled", "yes", "--log-format", "json"].map(str::to_owned));
        }
        site.servers[0].0.arguments.extend(["--admin-port".to_owned(), admin_port.to_string()]);
        let running = nodes::start_all(&site);
        // Some figures exist only on a leader, or only after their first event.
        nodes::lead_from(&site, 0);
        let mut connection = Connection::to(&site, 0);
        connection.call(&["SET", "key", "value"]);
        connection.call(&["MSET", "a", "across", "b", "groups"]);
        connection.call(&["GET", "{table-rows}string"]);
        for gateway in ["dynamodb", "grpc", "s3", "sqs"] {
            let reads = transcript::items(&answers["reads"]).iter().filter(|step| step["kind"] == gateway);
            transcript::replay(&site, 0, &reads.take(1).cloned().collect(), "in cluster mode");
        }
        assert!(matches!(connection.call_once(&["INCR", "key"]), Value::Error(_)));
        Self { site, admin_port, _running: running }
    }

    /// The body of a GET request to the admin port, if its status is 200.
    fn http_get(&self, route: &str) -> Result<String, String> {
        let mut stream = TcpStream::connect(("127.0.0.1", self.admin_port)).expect("the admin port listens");
        write!(stream, "GET {route} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
            .expect("it reads");
        let mut response = String::new();
        stream.read_to_string(&mut response).expect("it responds");
        match response.split_once("\r\n\r\n") {
            Some((head, body)) if head.starts_with("HTTP/1.1 200") => Ok(body.to_owned()),
            _ => Err(response),
        }
    }

    /// The console and the routes that the index page lists, if they respond.
    fn routes(&self) -> Names {
        let index = self.http_get("/").expect("the index page exists");
        let words = index.split(|c: char| !c.is_alphanumeric() && !"/_-".contains(c));
        let listed = words.filter(|word| word.starts_with('/')).chain(["/", "/console/"]);
        let responds = |route: &&str| within(WAIT_SECONDS, || self.http_get(route)).is_ok();
        listed.filter(responds).map(|route| format!("GET {route}")).collect()
    }

    /// Each family with its type, and each series with each of its labels.
    fn metrics(&self) -> Names {
        // A core that answers late is left out of the response.
        let complete = || {
            let text = self.http_get("/metrics")?;
            if text.contains("pinion_command_calls_total{") { Ok(text) } else { Err(text) }
        };
        let mut names = Names::new();
        for line in within(WAIT_SECONDS, complete).expect("the core reports its metrics").lines() {
            if let Some(family) = line.strip_prefix("# TYPE ") {
                names.insert(family.replace(' ', " is a "));
            } else if let Some((name, rest)) = line.split_once(['{', ' ']).filter(|(name, _)| *name != "#") {
                names.insert(name.to_owned());
                let labels = rest.split("\",").filter_map(|pair| pair.split_once('='));
                names.extend(labels.map(|(label, _)| format!("{name}{{{label}}}")));
            }
        }
        names
    }

    /// Each field of INFO with its section, and the parts of fields like `calls=1,usec=2`.
    fn info_fields(&self) -> Names {
        let (mut connection, mut names) = (Connection::to(&self.site, 0), Names::new());
        // These fields appear after background work.
        let complete = || {
            let text = connection.call(&["INFO"]).text().unwrap_or_default();
            if text.contains("\ndb0:") && text.contains("\nobject_nodes_behind:") {
                Ok(())
            } else {
                Err(text)
            }
        };
        within(WAIT_SECONDS, complete).expect("INFO counts keys and object files");
        for command in [["INFO", "everything"], ["CLUSTER", "INFO"]] {
            let mut section = command.join(" ");
            for line in connection.call(&command).text().expect("the reply is text").lines() {
                if let Some(title) = line.strip_prefix("# ") {
                    section = format!("INFO {}", title.to_lowercase());
                } else if let Some((field, value)) = line.split_once(':') {
                    let is_per_command =
                        field.starts_with("cmdstat_") || field.starts_with("latency_percentiles_");
                    let is_per_error = field.starts_with("errorstat_");
                    if (is_per_command && !field.ends_with("_get"))
                        || (is_per_error && !field.ends_with("_ERR"))
                        || (section == "INFO keyspace" && field != "db0")
                    {
                        continue;
                    }
                    names.insert(format!("{section}: {field}"));
                    let parts = value.split(',').filter_map(|part| part.split_once('='));
                    names.extend(parts.map(|(part, _)| format!("{section}: {field} {part}")));
                }
            }
        }
        names
    }
}

/// B4: the server keeps its commands, CONFIG parameters, admin routes, metrics and INFO fields.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn released_server_names_remain() {
    let Some(program) = built::program("pinion") else { return };
    let dir = oracle::fresh_dir("surface-server");
    let cluster = Cluster::start(&program, &dir);
    let mut connection = Connection::to(&cluster.site, 0);
    assert_kept("commands", &connection.strings(&["COMMAND", "LIST"]).into_iter().collect());
    assert_kept("config", &connection.strings(&["CONFIG", "GET", "*"]).into_iter().step_by(2).collect());
    assert_kept("routes", &cluster.routes());
    assert_kept("metrics", &cluster.metrics());
    assert_kept("info", &cluster.info_fields());
    drop(cluster);
    let _ = std::fs::remove_dir_all(&dir);
}

/// The paths of JSON fields, each after the name of the output that has it.
#[derive(Default)]
struct JsonFields(Names);

impl JsonFields {
    /// Adds the fields of a sequence of JSON documents.
    fn add(&mut self, output: &str, text: &str) {
        assert!(!text.trim().is_empty(), "{output} printed nothing");
        for document in serde_json::Deserializer::from_str(text).into_iter() {
            self.add_below(
                &format!("{output}: "),
                &document.unwrap_or_else(|error| panic!("{output}: {error}")),
            );
        }
    }

    fn add_below(&mut self, path: &str, value: &Json) {
        match value {
            Json::Array(items) => items.iter().for_each(|item| self.add_below(&format!("{path}[]"), item)),
            Json::Object(fields) => {
                for (key, field) in fields {
                    // These keys are data: group ids, and the series that had an event.
                    let is_data = key.parse::<u64>().is_ok() || path.ends_with(".series");
                    let path = format!("{path}.{}", if is_data { "*" } else { key });
                    self.add_below(&path, field);
                    self.0.insert(path);
                }
            }
            _ => {}
        }
    }

    /// Runs `pinionctl SUBCOMMAND --json`. Its exit code is ignored, because some inputs are damaged.
    fn add_pinionctl(&mut self, subcommand: &str, arguments: &[&str]) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_pinionctl"));
        let output =
            command.args(subcommand.split(' ')).arg("--json").args(arguments).output().expect("it runs");
        assert!(!output.stdout.is_empty(), "{subcommand}: {}", String::from_utf8_lossy(&output.stderr));
        self.add(&format!("pinionctl {subcommand}"), &String::from_utf8_lossy(&output.stdout));
    }

    /// Runs `pinion-bench SUBCOMMAND ARGUMENTS --json FILE` with a small load.
    fn add_bench(&mut self, program: &Path, dir: &Path, subcommand: &str, arguments: &[&str]) {
        let file = dir.join(format!("{subcommand}.json"));
        let mut command = Command::new(program);
        command.arg(subcommand).args(["--keys", "100", "--connections", "2", "--seconds", "0.1"]);
        let output = command.args(arguments).arg("--json").arg(&file).output().expect("it runs");
        assert!(file.exists(), "{subcommand}: {}", String::from_utf8_lossy(&output.stderr));
        self.add(&format!("pinion-bench {subcommand}"), &tree::text(&file));
    }
}

/// Overwrites two blocks at `offset` in each file of `dir` whose name contains `part`.
fn damage(dir: &Path, part: &str, offset: u64) {
    for entry in std::fs::read_dir(dir).expect("it is a directory") {
        let entry = entry.expect("it is readable");
        if entry.file_name().to_string_lossy().contains(part) {
            let file = std::fs::OpenOptions::new().write(true).open(entry.path()).expect("it opens");
            file.write_all_at(&[0xaa; 8192], offset).expect("it is writable");
        }
    }
}

/// Adds the outputs of the offline tools, on an intact store and then on a damaged one.
fn add_offline_outputs(fields: &mut JsonFields, dir: &Path) {
    stores::unpack("0f5adf6-single", dir);
    let data = dir.join("node-1");
    let path = data.to_str().expect("the path is text");
    let tools = ["log dump", "log verify", "table dump", "table verify", "table manifest", "discard"];
    tools.iter().for_each(|tool| fields.add_pinionctl(tool, &[path]));
    fields.add_pinionctl("doctor", &["--data-dir", path]);

    damage(&data.join("log-0000"), "segment", 1 << 20);
    damage(&data.join("tree-00000017"), ".table", 0);
    tools.iter().for_each(|tool| fields.add_pinionctl(tool, &[path]));
}

/// B4: the JSON outputs of the tools, the server's log and PINION GROUPS keep their fields.
#[test]
#[ignore = "long: `.ci/run long-tests` runs it"]
fn released_json_fields_remain() {
    let (Some(program), Some(bench)) = (built::program("pinion"), built::program("pinion-bench")) else {
        return;
    };
    let (dir, offline_dir) = (oracle::fresh_dir("surface-json"), oracle::fresh_dir("surface-offline"));
    let mut fields = JsonFields::default();
    add_offline_outputs(&mut fields, &offline_dir);

    let cluster = Cluster::start(&program, &dir);
    let address = nodes::address(&cluster.site, 0);
    for reply in Connection::to(&cluster.site, 0).strings(&["PINION", "GROUPS"]) {
        fields.add("PINION GROUPS", &reply);
    }
    for subcommand in ["status", "cluster status", "cluster plan", "range list", "job list", "storage"] {
        fields.add_pinionctl(subcommand, &["--address", &address]);
    }
    fields.add_pinionctl("latency", &["--address", &address, "--since-start"]);
    let log = tree::text(&cluster.site.servers[0].2);
    fields.add("pinion --log-format json", log.lines().next().expect("the server logs its start"));
    let data = cluster.site.servers[0].0.data_dir.display().to_string();
    drop(cluster);
    // Only a store with splits has all fields of a manifest.
    fields.add_pinionctl("table manifest", &[&data]);

    // Loads run on a single node, where no leader change can fail a request.
    let site = nodes::site(&program, &dir.join("single"), 1);
    std::fs::create_dir(dir.join("single")).expect("the directory is new");
    let running = nodes::start_all(&site);
    let address = nodes::address(&site, 0);
    let storm = format!(
        "--address {address} --idle 2 --active 2 --silent 1 --slow 1 --rate 50 --seconds 1 --untimed"
    );
    fields.add_pinionctl("storm", &storm.split(' ').collect::<Vec<_>>());
    fields.add_bench(&bench, &dir, "load", &["--address", &address, "--preload"]);
    fields.add_bench(&bench, &dir, "compare", &["--busy", &address, &address]);
    let client = format!("{} load --address {address} --requests {{requests}} --keys 100", bench.display());
    fields.add_bench(&bench, &dir, "cost", &["--busy", "--pipelines", "1", "--against", &client, &address]);
    drop(running);

    assert_kept("json", &fields.0);
    [dir, offline_dir].iter().for_each(|dir| drop(std::fs::remove_dir_all(dir)));
}
