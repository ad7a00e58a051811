//! Completions and man pages, made from the definitions that the programs themselves read their arguments with.

use std::path::{Path, PathBuf};

use clap::{Args, Command, CommandFactory as _};
use clap_complete::Shell;

/// For which shell, as flags.
#[derive(Clone, Debug, Args)]
pub struct Completions {
    /// The shell
    pub shell: Shell,
    /// Write completions for all four programs to this directory, instead of printing those of pinionctl
    #[arg(long, value_name = "DIR")]
    pub output: Option<PathBuf>,
}

/// Where to, as flags.
#[derive(Clone, Debug, Args)]
pub struct Man {
    /// The directory, such as /usr/local/share/man/man1. It is created if needed
    pub dir: PathBuf,
}

/// The definitions of all programs. That of `pinionctl` comes from whoever asks.
#[must_use]
pub fn definitions(pinionctl: Command) -> [Command; 4] {
    [
        pinion_config::command(),
        pinionctl,
        pinion_simulator::arguments::Arguments::command(),
        pinion_bench::arguments::Arguments::command(),
    ]
}

fn prepared(dir: &Path) -> Result<&Path, String> {
    std::fs::create_dir_all(dir).map_err(|cause| format!("{} cannot be made: {cause}", dir.display()))?;
    Ok(dir)
}

/// Answers the completions of `pinionctl`, or writes those of all programs and answers which files.
///
/// # Errors
/// When a file cannot be written.
pub fn complete(options: &Completions, mut pinionctl: Command) -> Result<String, String> {
    let Some(dir) = &options.output else {
        let (name, mut text) = (pinionctl.get_name().to_owned(), Vec::new());
        clap_complete::generate(options.shell, &mut pinionctl, name, &mut text);
        return String::from_utf8(text).map_err(|error| error.to_string());
    };
    let dir = prepared(dir)?;
    let mut written = Vec::new();
    for mut program in definitions(pinionctl) {
        let name = program.get_name().to_owned();
        let path = clap_complete::generate_to(options.shell, &mut program, name, dir);
        let path = path.map_err(|cause| format!("{} cannot be written to: {cause}", dir.display()))?;
        written.push(path.display().to_string());
    }
    Ok(written.join("\n"))
}

/// Writes the man pages of all programs and of their subcommands; answers where.
///
/// # Errors
/// When a file cannot be written.
pub fn describe(options: &Man, pinionctl: Command) -> Result<String, String> {
    let dir = prepared(&options.dir)?;
    for program in definitions(pinionctl) {
        clap_mangen::generate_to(program, dir)
            .map_err(|cause| format!("{} cannot be written to: {cause}", dir.display()))?;
    }
    Ok(format!("the man pages are in {}", dir.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pinionctl() -> Command {
        Command::new("pinionctl").subcommand(Command::new("log").subcommand(Command::new("dump")))
    }

    /// All settings of the table are in the man page of the server and in what its shells complete.
    #[test]
    fn every_program_has_its_page_and_its_completions() {
        let dir = std::env::temp_dir().join(format!("pinion-programs-{}", std::process::id()));
        let _ = std::fs::remove_dir_all(&dir);
        describe(&Man { dir: dir.clone() }, pinionctl()).expect("pages can be written");
        let read = |name: &str| std::fs::read_to_string(dir.join(name)).expect(name);
        let page = read("pinion.1").replace('\\', "");
        for shell in [Shell::Bash, Shell::Zsh, Shell::Fish] {
            let options = Completions { shell, output: Some(dir.clone()) };
            assert_eq!(complete(&options, pinionctl()).expect("they can be written").lines().count(), 4);
        }
        let completions = read("pinion.bash");
        for setting in pinion_config::SETTINGS {
            let flag = format!("--{}", setting.name);
            assert!(page.contains(&flag) && completions.contains(&flag), "{flag} is missing");
        }
        for name in
            ["pinionctl-log-dump.1", "pinion-sim-crash-points.1", "pinion-bench-load.1", "_pinion-bench"]
        {
            assert!(dir.join(name).exists(), "{name}");
        }
        let printed = complete(&Completions { shell: Shell::Bash, output: None }, pinionctl());
        assert!(printed.expect("it is text").contains("complete -F _pinionctl"));
        let _ = std::fs::remove_dir_all(&dir);
    }
}
