//! Answers of ACL that come from the users alone.

use pinion_protocol::resp::{Encoder, Request, parse_i64};

use super::catalog::{CATEGORY_COUNT, Category, served_in};
use super::genpass::{BITS, Passwords};
use super::identity::Identity;
use super::log::Denial;
use super::selector::{Denied, Selector};
use super::user::User;
use super::users::Users;
use crate::action::AclAsk;
use crate::error::{CommandError, text};
use crate::local::acl_help;
use crate::parse::find;

/// Longest part of a name that an error repeats.
const QUOTED_BYTES_MAX: usize = 128;

/// Answers what only looks at users.
///
/// # Errors
/// When the arguments make no sense.
pub fn answer<'a>(
    ask: AclAsk,
    request: &Request<'a>,
    identity: &Identity,
    users: &Users,
    passwords: &mut Passwords,
    encoder: &mut Encoder<'_>,
) -> Result<(), CommandError<'a>> {
    match ask {
        AclAsk::GetUser => match users.get(request.arg(2)) {
            Some(user) => describe(user, encoder),
            None => encoder.null(),
        },
        AclAsk::List => {
            encoder.array(users.iter().len());
            users.iter().for_each(|user| encoder.bulk(&user.line()));
        }
        AclAsk::Users => {
            encoder.array(users.iter().len());
            users.iter().for_each(|user| encoder.bulk(user.name()));
        }
        AclAsk::WhoAmI => encoder.bulk(identity.user().name()),
        AclAsk::Cat => return categories(request, encoder),
        AclAsk::GenPass => return password(request, passwords, encoder),
        AclAsk::DryRun => dry_run(request, users, encoder),
        AclAsk::Help => acl_help(encoder),
        AclAsk::SetUser | AclAsk::DelUser | AclAsk::Log | AclAsk::Load | AclAsk::Save => {
            unreachable!("{ask:?} is more than a look at users")
        }
    }
    Ok(())
}

fn describe(user: &User, encoder: &mut Encoder<'_>) {
    encoder.map(6);
    encoder.bulk(b"flags");
    encoder.set(user.flags().count());
    user.flags().for_each(|flag| encoder.bulk(flag.as_bytes()));
    encoder.bulk(b"passwords");
    encoder.array(user.passwords().len());
    user.passwords().iter().for_each(|hash| encoder.bulk(hash.to_string().as_bytes()));
    describe_selector(user.root(), encoder);
    encoder.bulk(b"selectors");
    encoder.array(user.selectors().len());
    for selector in user.selectors() {
        encoder.map(3);
        describe_selector(selector, encoder);
    }
}

fn describe_selector(selector: &Selector, encoder: &mut Encoder<'_>) {
    type Describe = fn(&Selector, &mut Vec<u8>);
    let parts: [(&str, Describe); 3] = [
        ("commands", Selector::describe_commands),
        ("keys", Selector::describe_keys),
        ("channels", Selector::describe_channels),
    ];
    for (name, describe) in parts {
        let mut rules = Vec::new();
        describe(selector, &mut rules);
        encoder.bulk(name.as_bytes());
        encoder.bulk(&rules);
    }
}

fn categories<'a>(request: &Request<'a>, encoder: &mut Encoder<'_>) -> Result<(), CommandError<'a>> {
    match request.len() {
        2 => {
            encoder.array(CATEGORY_COUNT);
            Category::all().for_each(|category| encoder.bulk(category.name().as_bytes()));
        }
        3 => match Category::named(request.arg(2)) {
            Some(category) => {
                encoder.array(served_in(category).count());
                served_in(category).for_each(|spec| encoder.bulk(spec.name.as_bytes()));
            }
            None => encoder.error(&quoted("ERR Unknown category", request.arg(2), "")),
        },
        _ => return Err(CommandError::SubcommandSyntax(*request)),
    }
    Ok(())
}

fn password<'a>(
    request: &Request<'a>,
    passwords: &mut Passwords,
    encoder: &mut Encoder<'_>,
) -> Result<(), CommandError<'a>> {
    let bits = match request.get(2) {
        None => BITS,
        Some(_) if request.len() > 3 => return Err(CommandError::SubcommandSyntax(*request)),
        Some(bits) => parse_i64(bits).ok_or(CommandError::NotAnInteger)?,
    };
    let password = passwords.draw(bits).ok_or(CommandError::Text(
        "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to 4096",
    ))?;
    encoder.bulk(password.as_bytes());
    Ok(())
}

/// Whether a user could run a command that is not run.
fn dry_run(request: &Request<'_>, users: &Users, encoder: &mut Encoder<'_>) {
    let Some(user) = users.get(request.arg(2)) else {
        return encoder.error(&quoted("ERR User", request.arg(2), " not found"));
    };
    let asked = request.inner(3).expect("its arity was checked");
    let Ok((command, spec)) = find(asked) else {
        return encoder.error(&quoted("ERR Command", asked.name(), " not found"));
    };
    if !spec.takes(asked.len()) {
        return CommandError::Arity(spec.name).encode(encoder);
    }
    match user.check(command, spec, &asked) {
        Ok(()) => encoder.ok(),
        Err(Denied::Command) => encoder
            .bulk(format!("This user has no permissions to run the '{}' command", spec.name).as_bytes()),
        Err(denied @ (Denied::Key(at) | Denied::Channel(at))) => {
            let (start, key) = (&b"This user has no permissions to access the '"[..], text(asked.arg(at)));
            encoder.bulk(&[start, key, b"' ", super::Reason::from(denied).name().as_bytes()].concat());
        }
    }
}

fn quoted(before: &str, name: &[u8], after: &str) -> Vec<u8> {
    let name = text(name);
    [before.as_bytes(), b" '", &name[..name.len().min(QUOTED_BYTES_MAX)], b"'", after.as_bytes()].concat()
}

/// Answers ACL LOG, as it is at `wall_ms`.
pub fn encode_denials(denials: &[Denial], wall_ms: u64, encoder: &mut Encoder<'_>) {
    encoder.array(denials.len());
    for denial in denials {
        encoder.map(7);
        encoder.bulk(b"count");
        encoder.integer(denial.count as i64);
        let texts = [
            ("reason", denial.reason.name().as_bytes()),
            ("context", b"toplevel"),
            ("object", &denial.object),
            ("username", &denial.username),
        ];
        for (name, text) in texts {
            encoder.bulk(name.as_bytes());
            encoder.bulk(text);
        }
        encoder.bulk(b"age-seconds");
        encoder.double(wall_ms.saturating_sub(denial.wall_ms) as f64 / 1_000.0);
        encoder.bulk(b"client-info");
        encoder.bulk(&denial.client);
    }
}
