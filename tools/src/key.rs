//! `pinionctl key`: maintains a key file, and shows which keys the nodes still use.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use pinion_io::crypto::{KeyId, KeyRing, Keys};
use pinion_node::key_file;
use pinion_protocol::resp::reply::Value;

use crate::cluster::survey::Contact;

/// The flag of a tool that reads encrypted files.
#[derive(Clone, Debug, Default, Args)]
pub struct KeyFile {
    /// The key file, if the data is encrypted
    #[arg(long, env = "PINION_ENCRYPTION_KEY_FILE", value_name = "FILE")]
    pub encryption_key_file: Option<std::ffi::OsString>,
}

impl KeyFile {
    /// Reads the file, if one is named. Templates for containers set unused variables to the empty string.
    ///
    /// # Errors
    /// When it cannot be read or parsed.
    pub fn keys(&self) -> Result<Keys, String> {
        key_file::open(self.encryption_key_file.as_ref().filter(|path| !path.is_empty()).map(Path::new))
    }
}

/// What to do with keys.
#[derive(Clone, Debug, Subcommand)]
pub enum Job {
    /// Create a key file with one key, which is current
    Create(File),
    /// Add a new key to a key file, without making it current
    Add(File),
    /// Make a key current. Servers then rewrite all data with it
    Use {
        /// The key file
        file: PathBuf,
        /// The id of the key, or `none` to store data unencrypted
        id: String,
    },
    /// Move a key that is not current into a file of its own
    Remove {
        /// The key file
        file: PathBuf,
        /// The id of the key
        id: KeyId,
    },
    /// List the ids of the keys in a key file
    List(File),
    /// Show which keys each node still uses. Fails until all data of all nodes has one key
    Status {
        /// The id of the key that this must be, or `none`
        #[arg(value_name = "ID")]
        expected: Option<String>,
        /// How a node is reached
        #[command(flatten)]
        contact: Contact,
    },
}

/// A key file, as an argument.
#[derive(Clone, Debug, Args)]
pub struct File {
    /// The key file
    pub file: PathBuf,
}

/// Does the job. Returns the text to print, and whether the outcome is good.
///
/// # Errors
/// Why nothing was changed.
pub fn run(job: &Job) -> Result<(String, bool), String> {
    let text = match job {
        Job::Create(File { file }) => {
            let ring = KeyRing::with_key(key_file::random_key()?);
            key_file::create(file, &ring)?;
            format!(
                "{}\nKeep a copy of {} apart from the data. Without it, the data cannot be recovered.",
                list(&ring),
                file.display()
            )
        }
        Job::Add(File { file }) => {
            let secret = key_file::random_key()?;
            let id = change(file, |ring| ring.add(secret).map_err(|error| error.to_string()))?;
            format!(
                "{id} added\nGive the file to every node and send each SIGHUP. Then run: pinionctl key use {} {id}",
                file.display()
            )
        }
        Job::Use { file, id } => {
            let current = (id != "none").then(|| id.parse()).transpose()?;
            change(file, |ring| ring.set_current(current).map_err(|error| error.to_string()))?;
            format!(
                "current key: {id}\nGive the file to every node and send each SIGHUP. `pinionctl key status` \
                 shows the progress."
            )
        }
        Job::Remove { file, id } => remove(file, *id)?,
        Job::List(File { file }) => list(&key_file::read(file)?),
        Job::Status { expected, contact } => return status(contact, expected.clone()),
    };
    Ok((text, true))
}

fn change<T>(file: &Path, edit: impl FnOnce(&mut KeyRing) -> Result<T, String>) -> Result<T, String> {
    let mut ring = key_file::read(file)?;
    let outcome = edit(&mut ring).map_err(|why| format!("{} was not changed: {why}", file.display()))?;
    key_file::replace(file, &ring)?;
    Ok(outcome)
}

fn list(ring: &KeyRing) -> String {
    let line = |id| if ring.current() == Some(id) { format!("{id} current") } else { format!("{id}") };
    let none = ring.current().is_none().then(|| "No key is current: new data is not encrypted.".to_owned());
    ring.ids().map(line).chain(none).collect::<Vec<_>>().join("\n")
}

/// The key is never destroyed here, because a stopped node or a backup may still need it.
fn remove(file: &Path, id: KeyId) -> Result<String, String> {
    let kept = file.with_added_extension(format!("removed-{id}"));
    change(file, |ring| {
        let mut alone = ring.clone();
        ring.remove(id).and_then(|()| alone.set_current(Some(id))).map_err(|error| error.to_string())?;
        ring.ids().try_for_each(|other| alone.remove(other)).map_err(|error| error.to_string())?;
        if key_file::read(&kept).is_ok_and(|known| known == alone) {
            Ok(())
        } else {
            key_file::create(&kept, &alone)
        }
    })?;
    Ok(format!(
        "{id} moved to {}\nDelete that file when no node and no backup needs the key. To undo this, copy its \
         `key` line back.",
        kept.display()
    ))
}

fn status(contact: &Contact, mut expected: Option<String>) -> Result<(String, bool), String> {
    let (mut lines, mut is_done) = (Vec::new(), true);
    for member in contact.survey()?.members {
        let info = member.silence.clone().map_or_else(|| ask(contact, &member.address), Err);
        let (text, good) = info
            .map_or_else(|why| (format!("no answer: {why}"), false), |info| describe(&info, &mut expected));
        lines.push(format!("node {:012x} {}: {text}", member.id, member.address));
        is_done &= good;
    }
    Ok((lines.join("\n"), is_done))
}

fn ask(contact: &Contact, address: &str) -> Result<String, String> {
    match contact
        .login
        .connect(address)?
        .call(&[b"INFO", b"persistence"])
        .map_err(|error| error.to_string())?
    {
        Value::Bulk(Some(text)) => Ok(String::from_utf8_lossy(&text).into_owned()),
        other => Err(format!("INFO was answered with {other:?}")),
    }
}

/// The state of one node, and whether all its data has the `expected` key. Without one, it expects its own.
fn describe(info: &str, expected: &mut Option<String>) -> (String, bool) {
    let field = |name: &str| info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    let (Some(current), Some(loaded), Some(used)) =
        (field("encryption_key"), field("encryption_keys_loaded"), field("encryption_keys_in_use"))
    else {
        return ("no key file, nothing is encrypted".to_owned(), false);
    };
    let old = used.split(',').filter_map(|pair| pair.split_once('=')).filter(|(id, _)| *id != current);
    let name = |id: &str| if id == "none" { "plaintext".to_owned() } else { format!("key {id}") };
    let mut old: Vec<String> = old.map(|(id, files)| format!("{} ({files} files)", name(id))).collect();
    if field("object_files_key").is_some_and(|id| id != current && current != "none") {
        old.push("old keys of S3 object files".to_owned());
    }
    let state = match &old[..] {
        [] if current == "none" => "all data is plaintext".to_owned(),
        [] => format!("all data is under key {current}"),
        old => format!("rewriting to {}, still in use: {}", name(current), old.join(", ")),
    };
    let expected = expected.get_or_insert_with(|| current.to_owned());
    if !expected.eq_ignore_ascii_case(current) {
        let remedy = "Give it the same key file as the others, and send it SIGHUP";
        return (format!("{state}, but {} is expected. {remedy}", name(expected)), false);
    }
    (format!("{state}; loaded: {loaded}"), old.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_has_missed_the_rotation_is_not_done() {
        let info = |id| {
            format!("encryption_key:{id}\nencryption_keys_loaded:aa,bb\nencryption_keys_in_use:{id}=3\n")
        };
        let mut expected = None;
        assert_eq!(["bb", "aa", "bb"].map(|id| describe(&info(id), &mut expected).1), [true, false, true]);
        let with_objects = |id| describe(&format!("{}object_files_key:{id}\n", info("bb")), &mut None).1;
        assert_eq!(["aa", "pending", "bb"].map(with_objects), [false, false, true]);
    }
}
