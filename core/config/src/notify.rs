//! The value of `notify-keyspace-events`, which all nodes of a cluster share.

use std::fmt;

use pinion_state::EventClass;

/// The name of the setting.
pub const NOTIFY_KEYSPACE_EVENTS: &str = "notify-keyspace-events";

/// The letters, in the order of their bits.
const LETTERS: &str = "g$lshzxetdnKEm";
/// The bits that `A` stands for.
const ALL: u16 = (1 << 10) - 1;

const fn bit(letter: u8) -> u16 {
    let mut at = 0;
    while LETTERS.as_bytes()[at] != letter {
        at += 1;
    }
    1 << at
}

/// The classes of events that are published, and the kinds of channels for them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventClasses(pub u16);

impl EventClasses {
    /// Parses the letters of the setting.
    ///
    /// # Errors
    /// When a letter is unknown.
    pub fn parse(text: &str) -> Result<Self, String> {
        let bits = |letter| if letter == 'A' { Some(ALL) } else { LETTERS.find(letter).map(|at| 1 << at) };
        let all = text.chars().try_fold(0, |all, letter| Some(all | bits(letter)?));
        all.map(Self).ok_or_else(|| "Invalid event class character. Use 'Ag$lshzxeKEtmdn'.".to_owned())
    }

    /// Whether events go to `__keyspace@<db>__:<key>`.
    #[must_use]
    pub const fn has_keyspace_channels(self) -> bool {
        self.0 & const { bit(b'K') } != 0
    }

    /// Whether events go to `__keyevent@<db>__:<event>`.
    #[must_use]
    pub const fn has_event_channels(self) -> bool {
        self.0 & const { bit(b'E') } != 0
    }

    /// Whether any event is published.
    #[must_use]
    pub const fn is_on(self) -> bool {
        self.0 & const { ALL | bit(b'n') } != 0 && (self.has_keyspace_channels() || self.has_event_channels())
    }

    /// Whether the events of a class are published.
    #[must_use]
    pub const fn contains(self, class: EventClass) -> bool {
        let letter = match class {
            EventClass::Generic => b'g',
            EventClass::String => b'$',
            EventClass::List => b'l',
            EventClass::Set => b's',
            EventClass::Hash => b'h',
            EventClass::SortedSet => b'z',
            EventClass::Stream => b't',
            EventClass::Expired => b'x',
            EventClass::New => b'n',
        };
        self.0 & bit(letter) != 0
    }
}

impl fmt::Display for EventClasses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (all, rest) = if self.0 & ALL == ALL { ("A", self.0 & !ALL) } else { ("", self.0) };
        let letters = LETTERS.char_indices().filter(|(at, _)| rest & 1 << at != 0);
        write!(f, "{all}{}", letters.map(|(_, letter)| letter).collect::<String>())
    }
}

/// The value in force, with the version that decides between the values of different nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Notifications {
    /// The value.
    pub classes: EventClasses,
    /// The wall time and the node of the last change. It is zero for the value at start-up.
    pub version: (u64, u64),
    /// Whether the value was changed on this node and has no version of its own yet.
    pub is_new: bool,
}
