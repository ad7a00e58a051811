//! Settings that change while the server runs: read again (SIGHUP), or written to the file (CONFIG REWRITE).
//!
//! A reload gives every reloadable setting the value that flags, environment and file give it now, or its default: what
//! CONFIG SET changed and CONFIG REWRITE did not write is undone. So is what ACL SETUSER changed and ACL SAVE did not write, if
//! there is an ACL file, unless it concerns a default user of which neither file nor `requirepass` says anything.
//! Users that the cluster shares change only where the files were edited.
//! A configuration or a file that does not load changes nothing.

use std::path::Path;

use pinion_command::acl::Users;
use pinion_config::{
    Config, ConfigError, Live, LiveError, NOTIFY_KEYSPACE_EVENTS, SETTINGS, Secret, TlsRules, as_toml,
    at_line, reloadable,
};
use pinion_gateway::access::AccessKeys;
use pinion_io::crypto::Keys;
use pinion_mesh::blocking_job::{Answer, BlockingJob};
use pinion_mesh::publish::Published;
use pinion_metrics::logging::Logs;
use pinion_protocol::tls::{Identity, IdentityError, NodeIdentity};
use pinion_runtime::text_file::{self, SETTINGS_BYTES_MAX};
use pinion_shard::cluster_view::accounts::Import;
use toml_edit::{DocumentMut, Item};

use super::shared_users::{self, SharedUsers};
use super::{acl_file, key_file};

/// Reads a PEM file while clients are served. CONFIG SET may name any path, and a pipe would block this thread.
fn read_regular(path: &Path) -> std::io::Result<String> {
    text_file::check_regular(path)?;
    text_file::read_pem(path)
}

/// Reads the files that `rules` name, as far as a server that was started with `config` speaks TLS.
pub fn read_identities(
    mut rules: TlsRules,
    config: &Config,
    read: &dyn Fn(&Path) -> std::io::Result<String>,
) -> Result<TlsRules, IdentityError> {
    let has_tls = config.tls_port.is_some() || config.gateways.has_tls || config.has_admin_tls();
    rules.identity = has_tls.then(|| Identity::load(&rules.files, read)).transpose()?;
    let Some(nodes) = &config.nodes else { return Ok(rules) };
    if config.nodes_tls.are_given() {
        rules.node_identity = Some(NodeIdentity::load(&rules.node_files, Some(&nodes.own_endpoint()), read)?);
        rules.node_files.check_apart(&rules.files, read)?;
    } else if rules.node_files.are_given() {
        return Err(IdentityError::Plain);
    }
    Ok(rules)
}

/// Reads the configuration again, as at the start.
pub type Load<'a> = &'a dyn Fn() -> Result<Config, ConfigError>;

/// What changes settings on the thread that watches the cores.
pub struct Reload<'a> {
    load: Load<'a>,
    /// As it was loaded last: what differs from it in what needs a restart is told.
    loaded: Config,
    live: Published<Live>,
    users: Published<Users>,
    access_keys: Published<Option<AccessKeys>>,
    /// `None` in tests.
    shared_users: Option<SharedUsers>,
    /// Who writes logs; `None` in tests.
    logs: Option<Logs>,
    keys: Keys,
}

impl<'a> Reload<'a> {
    /// For a server that was started with `loaded`.
    pub fn new(load: Load<'a>, loaded: Config, live: Published<Live>, users: Published<Users>) -> Self {
        Self {
            load,
            loaded,
            live,
            users,
            access_keys: Published::new(None),
            shared_users: None,
            logs: None,
            keys: Keys::default(),
        }
    }

    /// Changes of the settings of `logs` reach them, and a reload opens their file anew.
    #[must_use]
    pub fn with_logs(self, logs: Logs) -> Self {
        Self { logs: Some(logs), ..self }
    }

    /// A reload reads the key file again, and puts it in force in `keys`.
    #[must_use]
    pub fn with_keys(self, keys: Keys) -> Self {
        Self { keys, ..self }
    }

    /// A reload reads the file of these keys again.
    pub(super) fn with_access_keys(self, access_keys: Published<Option<AccessKeys>>) -> Self {
        Self { access_keys, ..self }
    }

    pub(super) fn with_shared_users(self, shared_users: SharedUsers) -> Self {
        Self { shared_users: Some(shared_users), ..self }
    }

    fn are_users_shared(&self) -> bool {
        self.shared_users.as_ref().is_some_and(|shared| shared.accounts().are_shared())
    }

    /// Reads the ACL file and the access keys again, for the shared users.
    fn read_user_files(&self, import: Option<Import>) -> Answer {
        let text = acl_file::read(self.loaded.acl_file.as_deref())?;
        let keys = super::gateway::read_access_keys(self.loaded.gateways.access_keys_file.as_deref())?;
        let files = shared_users::files(&self.loaded, text.as_deref(), keys.as_ref())?;
        self.shared_users.iter().for_each(|shared| shared.accounts().set_files(files.clone(), import));
        Ok(())
    }

    /// Carries out what was changed by clients and does not concern cores.
    pub fn follow(&self) {
        if let Some(logs) = &self.logs {
            logs.set_level(self.live.newest().log_level);
        }
    }

    /// Reads the configuration again; answers what came of it, in a line for people.
    ///
    /// # Errors
    /// Why the old one stays in force.
    pub fn reload(&mut self) -> Result<String, String> {
        if let Some(logs) = &self.logs {
            logs.reopen();
        }
        let reloaded =
            (self.load)().map_err(|error| error.to_string()).and_then(|config| self.take_over(config));
        reloaded
            .map_err(|why| format!("the configuration was not reloaded, the old one stays in force: {why}"))
    }

    fn take_over(&mut self, config: Config) -> Result<String, String> {
        // Names in `bind` are resolved only at the start, so `config` could not check their addresses.
        let is_open = config.protected && config.password.is_none() && config.acl_file.is_none();
        if let Some(bind) = self.loaded.beyond_loopback().filter(|_| is_open && !config.bind_names.is_empty())
        {
            return Err(ConfigError::Exposed { bind }.to_string());
        }
        let (reloads, users_before) = (reloadable(), self.users.newest().text());
        let (before, was_open) = (self.live.newest(), self.users.newest().default_user().is_open());
        let shown = |name: &str| config.shown.iter().find(|(known, _)| *known == name);
        let changes = reloads.iter().filter_map(|&name| shown(name)).map(|(name, value)| (*name, &value[..]));
        // The cluster shares this setting, so a reload that rotates one node's log must not clear it.
        let changes = changes.filter(|change| *change != (NOTIFY_KEYSPACE_EVENTS, ""));
        let key_file = self.loaded.key_file.as_deref().filter(|_| self.keys.are_configured());
        let ring = key_file.map(|path| key_file::read_again(path, &self.keys)).transpose()?;
        let access_keys = super::gateway::read_access_keys(self.loaded.gateways.access_keys_file.as_deref())?;
        // Another ACL file needs a restart, like other settings of the start.
        let text = acl_file::read(self.loaded.acl_file.as_deref())?;
        let sources = Config { acl_file: self.loaded.acl_file.clone(), ..config.clone() };
        let files = shared_users::files(&sources, text.as_deref(), access_keys.as_ref())?;
        let loaded = |users: &Users| match self.are_users_shared() {
            true if config.password == self.loaded.password => Ok(users.clone()),
            true => {
                let of_files = acl_file::users(&sources, text.as_deref(), &Users::default())?;
                acl_file::overridden(&sources, &of_files).map_or_else(|| Ok(users.clone()), Err)
            }
            false => reloaded_users(&config, &self.loaded, text.as_deref(), users),
        };
        // Both or neither: the settings change only when the users did.
        self.change(changes, || self.users.update(loaded))?;
        let mut has_user_edits = false;
        if let Some(shared) = &self.shared_users {
            has_user_edits = shared.accounts().are_shared() && *shared.accounts().files() != files;
            shared.accounts().set_files(files, Some(shared.take_import()));
        }
        self.access_keys.update(|_| Ok::<_, String>(access_keys))?;
        let is_closed = was_open && config.password.is_some();
        let password = (is_closed || self.loaded.password != config.password).then_some("requirepass");
        self.loaded.password.clone_from(&config.password);
        self.warn_of_unkept_default();
        for (name, value) in self.loaded.shown.iter_mut().filter(|(name, _)| reloads.contains(name)) {
            shown(name).into_iter().for_each(|(_, new)| value.clone_from(new));
        }
        let after = self.live.newest();
        let differs = |name: &&str| before.shown.get(*name) != after.shown.get(*name);
        let changed: Vec<&str> = reloads.iter().copied().filter(differs).chain(password).collect();
        let differs = |(name, value): &&(&'static str, String)| {
            !reloads.contains(name)
                && self.loaded.shown.iter().any(|(known, old)| known == name && old != value)
        };
        let waiting: Vec<&str> = config.shown.iter().filter(differs).map(|(name, _)| *name).collect();
        let mut line = match &changed[..] {
            [] => "the configuration was reloaded: no live setting changed".to_owned(),
            names => format!("the configuration was reloaded: {} changed", names.join(", ")),
        };
        if self.users.newest().text() != users_before {
            line += "; users changed";
        }
        match ring.map(|ring| ring.map(|ring| self.keys.replace(ring))) {
            None => {}
            Some(None) => line += "; the key file is a pipe, and was not read again",
            Some(Some(Ok(()))) => line += &format!("; {}", key_file::describe(&self.keys)),
            // A snapshot has brought the key into use since the check.
            Some(Some(Err(error))) => line += &format!("; the old keys stay in force: {error}"),
        }
        if has_user_edits {
            line += "; the edits of users and access keys go to the cluster next, and a warning names any that it refuses";
        }
        if !waiting.is_empty() {
            line += &format!("; {} will change with a restart", waiting.join(", "));
        }
        Ok(line)
    }

    /// Changes settings, reads the files again that they name, and does something else: all of it or nothing.
    fn change<'b>(
        &self,
        changes: impl Iterator<Item = (&'b str, &'b str)> + Clone,
        also: impl FnOnce() -> Result<(), String>,
    ) -> Result<(), String> {
        let text = |refused: LiveError| refused.to_string();
        let asked = self.live.newest().with(changes.clone()).map_err(text)?;
        // The files are read before the cores have to wait for one another. Nobody else changes what they are.
        let tls = read_identities(asked.tls, &self.loaded, &read_regular).map_err(|error| {
            text(LiveError::Value { name: error.setting().to_owned(), expected: error.to_string() })
        })?;
        self.live.update(|live| {
            let mut changed = live.with(changes).map_err(text)?;
            changed.tls = tls;
            also()?;
            Ok(changed)
        })
    }

    /// Carries out what a core asked for.
    pub fn carry_out(&self, blocking_job: &BlockingJob) -> Answer {
        match blocking_job {
            BlockingJob::RewriteConfig => self.rewrite(),
            // The core then makes the change.
            BlockingJob::LoadUsers if self.are_users_shared() => {
                if self.loaded.password.is_none() && self.loaded.gateways.access_keys_file.is_none() {
                    self.acl_file()?;
                }
                self.read_user_files(None).map_err(not_loaded)
            }
            BlockingJob::LoadUsers => {
                let text = acl_file::read(Some(self.acl_file()?))?;
                let loaded = |users: &Users| match users.shared_version() {
                    0 => acl_file::users(&self.loaded, text.as_deref(), users),
                    _ => Err("the cluster has just begun to share its users: try again".to_owned()),
                };
                self.users.update(loaded).map_err(not_loaded)?;
                self.warn_of_unkept_default();
                Ok(())
            }
            BlockingJob::SaveUsers => {
                let (path, users) = (self.acl_file()?, self.users.newest());
                if self.loaded.password.is_some() && users.default_user().is_open() {
                    return Err(
                        "nothing was saved: the default user has no password, and the next start would \
                     refuse that while requirepass is set"
                            .to_owned(),
                    );
                }
                acl_file::save(path, &self.users)?;
                if self.are_users_shared() {
                    // Later edits of the file then take effect. An invalid file of keys only prevents that.
                    drop(self.read_user_files(Some(shared_users::MERGE)));
                }
                Ok(())
            }
            BlockingJob::TrimMemory => {
                pinion_runtime::allocator::trim();
                Ok(())
            }
            BlockingJob::SetConfig(changes) => {
                let changes = changes.iter().map(|(name, value)| (&name[..], &value[..]));
                self.change(changes, || Ok(()))
            }
        }
    }

    fn acl_file(&self) -> Result<&Path, String> {
        let none = "This Redis instance is not configured to use an ACL file. Start the server with --aclfile FILE to keep users in one";
        self.loaded.acl_file.as_deref().ok_or_else(|| none.to_owned())
    }

    fn rewrite(&self) -> Answer {
        let Some(path) = &self.loaded.file else {
            return Err("The server is running without a config file".to_owned());
        };
        let failed = |cause: std::io::Error| {
            let hint = match cause.kind() {
                std::io::ErrorKind::PermissionDenied | std::io::ErrorKind::ReadOnlyFilesystem => {
                    "; edit the file by hand to keep the current values across a restart"
                }
                _ => "",
            };
            format!("Rewriting config file: {}: {cause}{hint}", path.display())
        };
        text_file::check_regular(path).map_err(failed)?;
        let text = text_file::read_settings(path).map_err(failed)?;
        let text = rewritten(&text, &self.live.newest(), &self.loaded).map_err(|error| {
            let why = at_line(&text, error.span(), error.message());
            format!("Rewriting config file: {} is not TOML: {why}", path.display())
        })?;
        text_file::replace(path, text.as_bytes(), SETTINGS_BYTES_MAX).map_err(failed)?;
        self.check_users_kept()
            .map_err(|what| format!("Rewriting config file: everything was written but {what}"))
    }

    /// Refuses with what of the users a restart would forget, though redis-server's CONFIG REWRITE keeps it; and what to do.
    fn check_users_kept(&self) -> Answer {
        if self.are_users_shared() {
            return Ok(());
        }
        let unloadable = |why| format!("users: {why}");
        let text = acl_file::read(self.loaded.acl_file.as_deref()).map_err(unloadable)?;
        let next = acl_file::users(&self.loaded, text.as_deref(), &Users::default()).map_err(unloadable)?;
        let now = self.users.newest();
        let what = match text {
            Some(_) if now.default_user().line() != next.default_user().line() => {
                "the default user, including requirepass: ACL SAVE stores it in the ACL file"
            }
            None if !now.default_user().has_passwords_of(next.default_user()) => {
                "requirepass: the server keeps only password hashes. Write the new password to the file \
                 yourself, or keep users in an ACL file (--aclfile)"
            }
            None if now.text() != next.text() => "users: keep them in an ACL file (--aclfile)",
            _ => return Ok(()),
        };
        Err(what.to_owned())
    }

    /// Once the ACL file is loaded, only a default user of which it says nothing can differ from that of the next start.
    fn warn_of_unkept_default(&self) {
        if self.loaded.acl_file.is_some() && self.check_users_kept().is_err() {
            tracing::warn!(
                "the ACL file has no line for the default user. The user is unchanged now, but after a \
                 restart it will need no password. Run ACL SAVE to keep it, or add the line 'user \
                 default off' to disable it"
            );
        }
    }
}

fn not_loaded(why: String) -> String {
    format!("{why}. WARNING: ACL errors detected, no change to the previously active ACL rules was performed")
}

/// The file's text with the values in force: those of its keys, and those that differ from what was loaded. Comments and order
/// stay.
fn rewritten(text: &str, live: &Live, loaded: &Config) -> Result<String, toml_edit::TomlError> {
    let mut document: DocumentMut = text.parse()?;
    for name in reloadable() {
        let setting =
            SETTINGS.iter().find(|setting| setting.name == name).expect("names come from the table");
        let Some(now) = live.shown.get(name) else { continue };
        let key = [setting.key(), name.to_owned()].into_iter().find(|key| document.contains_key(key));
        let at_start = loaded.shown.iter().find(|(known, _)| *known == name).map(|(_, value)| value);
        if key.is_none() && at_start == Some(now) {
            continue;
        }
        if now.is_empty() {
            key.and_then(|key| document.remove(&key));
            continue;
        }
        let item = Item::Value(as_toml(setting, now).parse()?);
        let place = document.entry(&key.unwrap_or_else(|| setting.key())).or_insert(Item::None);
        // The blanks and the comment around a value are part of it.
        let around = place.as_value().map(|value| value.decor().clone());
        *place = item;
        if let (Some(around), Some(value)) = (around, place.as_value_mut()) {
            *value.decor_mut() = around;
        }
    }
    Ok(document.to_string())
}

/// The users after a reload. Without an ACL file those that were made at run time stay, and the default user gets the password of
/// the configuration if that is new, or if it has none: one that was replaced at run time may have leaked, and does not come back.
fn reloaded_users(
    config: &Config,
    before: &Config,
    text: Option<&[u8]>,
    users: &Users,
) -> Result<Users, String> {
    let changed = config.password != before.password;
    if text.is_some() {
        let config = Config { acl_file: before.acl_file.clone(), ..config.clone() };
        // A password that was taken out of the configuration shall go.
        let users = if changed { &users.with_password(None) } else { users };
        let users = acl_file::users(&config, text, users)?;
        return acl_file::overridden(&config, &users).filter(|_| changed).map_or(Ok(users), Err);
    }
    let password = config.password.as_ref().map(Secret::bytes);
    let was_undone = password.is_some() && users.default_user().is_open();
    Ok(if changed || was_undone { users.with_password(password) } else { users.clone() })
}

#[cfg(test)]
mod tests {
    use pinion_config::{Given, Hardware};

    use super::*;

    /// A configuration that shows this.
    fn loaded(shown: Vec<(&'static str, String)>) -> Config {
        let hardware = Hardware { cpus: vec![0], memory_bytes: 8 << 30 };
        let config = Given::default().resolve(&hardware, &|_| unreachable!("no file is named"));
        Config { shown, ..config.expect("the defaults make sense") }
    }

    #[test]
    fn a_reload_keeps_the_password_of_a_server_that_is_bound_by_name() {
        let flags = [("bind".to_owned(), "db1".to_owned())].into();
        let (hardware, read) =
            (Hardware { cpus: vec![0], memory_bytes: 8 << 30 }, |_: &Path| Ok(String::new()));
        let open =
            Given::collect(&flags, &Default::default(), &read).unwrap().resolve(&hardware, &read).unwrap();
        let binds = vec![pinion_config::Bind { address: [10, 0, 0, 1].into(), optional: false }];
        let (running, load) = (Config { binds, ..open.clone() }, || Ok(open.clone()));
        let (live, users) = (Published::new(Live::default()), Published::new(Users::new(Some(b"secret"))));
        let refused = Reload::new(&load, running, live, users.clone()).reload().unwrap_err();
        assert!(refused.contains("refusing to listen on 10.0.0.1"), "{refused}");
        assert!(users.newest().require(b"secret"));
    }

    #[test]
    fn a_configured_password_is_in_force_after_a_reload_or_that_is_refused() {
        let with = |password: &str| {
            let flags = [("requirepass".to_owned(), password.to_owned())].into();
            let (hardware, read) =
                (Hardware { cpus: vec![0], memory_bytes: 8 << 30 }, |_: &Path| Ok(String::new()));
            let config = Given::collect(&flags, &Default::default(), &read)
                .and_then(|given| given.resolve(&hardware, &read));
            Config { acl_file: Some("users.acl".into()), ..config.expect("it makes sense") }
        };
        let (old, new, open) = (with("old"), with("new"), Users::default());
        let closed = reloaded_users(&old, &old, None, &open).expect("there is no file");
        assert!(closed.require(b"old"), "CONFIG SET is undone");
        let rotated = reloaded_users(&old, &old, None, &Users::new(Some(b"rotated")));
        assert!(rotated.is_ok_and(|users| !users.require(b"old")));
        assert!(reloaded_users(&old, &old, Some(&closed.text()), &closed).is_ok());
        let none = Config { password: None, ..old.clone() };
        let is_open = |before| {
            reloaded_users(&none, before, Some(b""), &closed).map(|users| users.default_user().is_open())
        };
        assert_eq!(
            (is_open(&old), is_open(&none)),
            (Ok(true), Ok(false)),
            "only one that was configured goes"
        );
        for (config, saved) in [(&new, &closed), (&old, &open)] {
            let refused = reloaded_users(config, &old, Some(&saved.text()), &closed).err();
            assert!(refused.is_some_and(|why| why.contains("overrides requirepass")));
        }
    }

    #[test]
    fn a_rewrite_keeps_what_a_person_wrote() {
        let loaded = loaded(vec![("latency-tracking", "yes".to_owned())]);
        let text =
            "# mine\nport = 7000 # the port\n\nslowlog_max_len = 5   # few\nslowlog-log-slower-than = 1\n";
        let shown = [("latency-tracking", "no"), ("slowlog-max-len", "7"), ("slowlog-log-slower-than", "1")];
        let shown = shown.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let live = Live { shown, ..Live::default() };
        let new = rewritten(text, &live, &loaded).expect("it is TOML");
        let expected = "# mine\nport = 7000 # the port\n\nslowlog_max_len = 7   # few\nslowlog-log-slower-than = 1\nlatency_tracking = false\n";
        assert_eq!(new, expected);
        assert_eq!(rewritten(&new, &live, &loaded).expect("it is TOML"), new);
    }

    /// The next start reads what was written, and has in force what was.
    #[test]
    fn a_rewritten_file_gives_the_settings_that_were_in_force() {
        let load = |text: &str| {
            let flags = [("config".to_owned(), "pinion.toml".to_owned())].into();
            let hardware = Hardware { cpus: vec![0], memory_bytes: 8 << 30 };
            let read = |_: &Path| Ok(text.to_owned());
            let given = Given::collect(&flags, &Default::default(), &read);
            given.and_then(|given| given.resolve(&hardware, &read)).expect(text)
        };
        let text = "tls_auth_clients = \"optional\"\ntls_ca_cert_file = \"ca.pem\"\n";
        let loaded = load(text);
        let shown = loaded.shown.iter().map(|(name, value)| ((*name).to_owned(), value.clone()));
        let live = Live { shown: shown.collect(), ..Live::default() };
        let changes = [
            ("tls-auth-clients", "no"),
            ("tls-ca-cert-file", ""),
            ("tls-cert-file", "7"),
            ("log-level", "debug"),
            ("latency-tracking", "no"),
            ("slowlog-log-slower-than", "-1"),
            ("maxmemory", "1048576"),
            ("client-output-buffer-limit", "normal 7 8 9 slave 7 8 9 pubsub 7 8 9"),
        ];
        let live = live.with(changes).expect("they make sense");
        let again = load(&rewritten(text, &live, &loaded).expect("it is TOML"));
        for (name, value) in again.shown {
            assert_eq!(value, live.shown[name], "{name}");
        }
    }
}
