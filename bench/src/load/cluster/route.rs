//! Which slot a choice belongs to.

use pinion_state::Slot;

use crate::load::LoadError;
use crate::load::inquiry::Inquiry;
use crate::load::mix::{Choice, Mix, key_name};
use crate::load::value::Value;

/// How the key of one command comes about.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Key {
    /// It has none: any node will do.
    None,
    /// It is the drawn key.
    Drawn,
    /// It is a text in which the drawn key stands between these pieces.
    Composed(Vec<String>),
}

/// For each template of a mix, its key.
#[derive(Clone, Debug)]
pub struct Routes(Vec<Key>);

impl Routes {
    /// Asks the server which argument of each command is its key.
    pub(super) fn ask(mix: &Mix, inquiry: &mut Inquiry) -> Result<Self, LoadError> {
        let mut keys = Vec::new();
        for command in mix.commands() {
            let arguments: Vec<&str> = command.split_whitespace().collect();
            let sample = |argument: &str| {
                argument.replace("__key__", &String::from_utf8_lossy(&key_name(0))).replace("__value__", "1")
            };
            let samples: Vec<String> = arguments.iter().map(|argument| sample(argument)).collect();
            let question = ["COMMAND", "GETKEYS"].into_iter().chain(samples.iter().map(String::as_str));
            let key = match inquiry.ask(&question.collect::<Vec<_>>())? {
                Value::Error(text) if text.contains("no key") => None,
                Value::Error(text) => {
                    return Err(LoadError::Options(format!(
                        "the server cannot tell the key of {command:?}: {text}; a cluster client has to know it"
                    )));
                }
                answer => answer.list().and_then(|keys| keys.first()?.text().map(str::to_owned)),
            };
            let place = key.and_then(|key| samples.iter().position(|sample| *sample == key));
            keys.push(match place.map(|place| arguments[place]) {
                None => Key::None,
                Some("__key__") => Key::Drawn,
                Some(argument) if argument.contains("__value__") => {
                    return Err(LoadError::Options(format!(
                        "the key of {command:?} contains a value: a cluster client cannot tell its slot"
                    )));
                }
                Some(argument) => Key::Composed(argument.split("__key__").map(str::to_owned).collect()),
            });
        }
        Ok(Self(keys))
    }

    /// The slot of a choice; `None` when it has no key.
    #[must_use]
    pub fn slot(&self, choice: Choice) -> Option<Slot> {
        match &self.0[usize::from(choice.template)] {
            Key::None => None,
            Key::Drawn => Some(Slot::of(&key_name(choice.key))),
            Key::Composed(pieces) => {
                let name = key_name(choice.key);
                let mut key = Vec::with_capacity(64);
                for (place, piece) in pieces.iter().enumerate() {
                    if place > 0 {
                        key.extend_from_slice(&name);
                    }
                    key.extend_from_slice(piece.as_bytes());
                }
                Some(Slot::of(&key))
            }
        }
    }
}
