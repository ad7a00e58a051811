//! What the package installs, as far as it can be tried without installing it.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;

use pinion_config::{Given, Hardware};

use crate::oracle::fresh_dir;

const UNIT: &str = include_str!("../../packaging/pinion.service");
const CONFIG: &str = include_str!("../../packaging/pinion.toml");

/// The value of a key of the unit.
fn of_unit(key: &str) -> &str {
    UNIT.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('=')).expect(key)
}

/// A configuration that the unit starts the server with: the flags of its command, and this text as its file.
fn load(text: &str) -> Result<pinion_config::Config, String> {
    let mut words = of_unit("ExecStart").split(' ');
    assert_eq!(words.next(), Some("/usr/bin/pinion"));
    let matches = pinion_config::command().try_get_matches_from(["pinion"].into_iter().chain(words));
    let flags = pinion_config::flags(&matches.map_err(|error| error.to_string())?);
    let read = |path: &Path| {
        if path == Path::new("/etc/pinion/password") {
            return Ok("x\n".to_owned());
        }
        assert_eq!(path, Path::new("/etc/pinion/pinion.toml"));
        Ok(text.to_owned())
    };
    let hardware = Hardware { cpus: vec![0, 1], memory_bytes: 16 << 30 };
    let given = Given::collect(&flags, &BTreeMap::new(), &read);
    given.and_then(|given| given.resolve(&hardware, &read)).map_err(|error| error.to_string())
}

/// The file that is installed is accepted, also with the settings that it proposes, and keeps the data where the unit lets the
/// server write.
#[test]
fn the_installed_configuration_is_accepted() {
    let config = load(CONFIG).expect("it makes sense as it is");
    let state = format!("/var/lib/{}", of_unit("StateDirectory"));
    assert_eq!(config.data_dir, Path::new(&state));
    // What one paragraph proposes belongs together.
    let mut proposals = 0;
    for paragraph in CONFIG.split("\n\n") {
        let settings = paragraph.lines().filter_map(|line| line.strip_prefix("# "));
        let settings: Vec<&str> = settings.filter(|line| line.contains(" = ")).collect();
        proposals += settings.len();
        let settings = settings.join("\n");
        load(&format!("{CONFIG}\n{settings}\n")).expect(&settings);
    }
    assert!(proposals > 10, "{proposals}");
}

/// The server accepts the arguments of the StatefulSet in each pod, and they agree with its ports.
#[test]
fn the_stateful_set_configures_a_cluster_of_three() {
    const MANIFEST: &str = include_str!("../../packaging/kubernetes.yaml");
    for pod in ["pinion-0", "pinion-1", "pinion-2"] {
        let arguments = MANIFEST.lines().filter_map(|line| line.trim().strip_prefix("- --"));
        let arguments = arguments.map(|argument| format!("--{}", argument.replace("$(POD_NAME)", pod)));
        let matches = pinion_config::command().no_binary_name(true).try_get_matches_from(arguments);
        let flags = pinion_config::flags(&matches.unwrap());
        let read = |_: &Path| Ok("secret".to_owned());
        let hardware = Hardware { cpus: vec![0, 1], memory_bytes: 4 << 30 };
        let given = Given::collect(&flags, &BTreeMap::new(), &read).unwrap();
        let config = given.resolve(&hardware, &read).unwrap();
        let nodes = config.nodes.as_ref().unwrap();
        assert_eq!(nodes.endpoints().len(), 3);
        assert!(config.password.is_some() && config.nodes_tls.are_given());
        for port in [config.port, config.admin.unwrap().port(), nodes.own.port()] {
            assert!(MANIFEST.contains(&format!("containerPort: {port}\n")), "{port}");
        }
    }
}

/// `systemd-analyze` knows every line of the unit. The program itself is installed elsewhere: another one stands for it.
#[test]
fn systemd_accepts_the_unit() {
    if Command::new("systemd-analyze").arg("--version").output().is_err() {
        pinion_testkit::skip::not_run("needs systemd-analyze. On Debian: apt-get install systemd");
        return;
    }
    let dir = fresh_dir("unit");
    let verify = |text: &str| {
        let unit = dir.join("pinion.service");
        std::fs::write(&unit, text.replace("/usr/bin/pinion", "/bin/true")).expect("it can be written");
        let output = Command::new("systemd-analyze").args(["verify", "--man=no"]).arg(&unit).output();
        let output = output.expect("it runs");
        let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        said.lines().filter(|line| line.contains("pinion.service")).map(str::to_owned).collect::<Vec<_>>()
    };
    assert_eq!(verify(UNIT), Vec::<String>::new());
    assert_ne!(
        verify(&UNIT.replace("LimitNOFILE", "LimitNOFILES")),
        Vec::<String>::new(),
        "it accepts anything"
    );
    let _ = std::fs::remove_dir_all(&dir);
}

#[test]
fn the_unit_waits_for_the_clock_and_the_image_has_ca_certificates() {
    assert!(["Wants", "After"].into_iter().all(|key| of_unit(key).contains("time-sync.target")));
    let (_, image) = include_str!("../../packaging/Dockerfile").rsplit_once("\nFROM ").unwrap();
    assert!(image.contains("ca-certificates.crt /etc/ssl/certs/"));
}
