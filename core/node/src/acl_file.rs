//! The ACL file on its disk: read at the start, by ACL LOAD and by SIGHUP; written by ACL SAVE.

use std::path::Path;

use pinion_command::acl::Users;
use pinion_config::{Config, Secret};
use pinion_mesh::publish::Published;
use pinion_runtime::text_file::{self, ACL_BYTES_MAX};

/// The text of the ACL file, if there is one.
///
/// # Errors
/// When it cannot be read, in a sentence for people.
pub fn read(path: Option<&Path>) -> Result<Option<Vec<u8>>, String> {
    let Some(path) = path else { return Ok(None) };
    let text = text_file::read_bytes(path, ACL_BYTES_MAX)
        .map_err(|cause| format!("the ACL file {} cannot be read: {cause}", path.display()))?;
    Ok(Some(text))
}

/// The users that the text of the ACL file gives, in the place of `users`; without one, the default user as `requirepass` makes it.
/// Cores may wait for it: it touches no file.
///
/// # Errors
/// When a line makes no sense, or lets anybody in though a password is set: in a sentence for people, which holds no secret.
pub fn users(config: &Config, text: Option<&[u8]>, users: &Users) -> Result<Users, String> {
    let password = config.password.as_ref().map(Secret::bytes);
    let Some(text) = text else { return Ok(Users::new(password)) };
    let path = config.acl_file.as_deref().unwrap_or(Path::new("the ACL file"));
    let users = users.loaded(text, password).map_err(|error| format!("{}: {error}", path.display()))?;
    match overridden(config, &users) {
        Some(why) if users.default_user().is_open() => Err(why),
        _ => Ok(users),
    }
}

/// What people are told if `requirepass` is set, and is not what the default user asks for.
pub fn overridden(config: &Config, users: &Users) -> Option<String> {
    let path = config.acl_file.as_deref()?.display();
    (!users.require(config.password.as_ref()?.bytes())).then(|| {
        format!(
            "{path}: its line for the default user overrides requirepass. Remove that line, or remove \
             requirepass"
        )
    })
}

/// Writes the users in force to the ACL file.
///
/// # Errors
/// When it cannot be written, or the next start could not read it: in a sentence for people.
pub fn save(path: &Path, users: &Published<Users>) -> Result<(), String> {
    let failed = |cause| format!("cannot write the ACL file {}: {cause}", path.display());
    let users = users.newest();
    let text = users.text();
    users.loaded(&text, None).map_err(|error| {
        format!(
            "nothing was saved: the rules that ACL LIST shows could not be loaded again: {error}. Reset that \
         user and set its rules again"
        )
    })?;
    text_file::replace(path, &text, ACL_BYTES_MAX).map_err(failed)
}
