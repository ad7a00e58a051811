//! The subcommands of ACL.

use crate::action::{AclAsk, Action};
use crate::table::{EMPTY, Spec};

pub(in crate::family) const ACL: &[Spec] = &[
    Spec {
        name: "acl|cat",
        arity: -2,
        flags: "noscript loading stale",
        categories: "@slow",
        group: "server",
        since: "6.0.0",
        summary: "Names every category, or every command of one category",
        complexity: "Reads the whole command table",
        parse: |_| Ok(Action::Acl(AclAsk::Cat)),
        ..EMPTY
    },
    Spec {
        name: "acl|deluser",
        arity: -3,
        flags: "admin noscript loading stale",
        categories: "@admin @slow @dangerous",
        group: "server",
        since: "6.0.0",
        summary: "Deletes users and disconnects their clients",
        complexity: "Grows with the users, rules and connections of this node",
        parse: |_| Ok(Action::Acl(AclAsk::DelUser)),
        ..EMPTY
    },
    Spec {
        name: "acl|dryrun",
        arity: -4,
        flags: "admin noscript loading stale",
        categories: "@admin @slow @dangerous",
        group: "server",
        since: "7.0.0",
        summary: "Checks a request against a user's permissions, and does not run it",
        complexity: "Grows with the user's rules and the request's keys",
        parse: |_| Ok(Action::Acl(AclAsk::DryRun)),
        ..EMPTY
    },
    Spec {
        name: "acl|genpass",
        arity: -2,
        flags: "noscript loading stale",
        categories: "@slow",
        group: "server",
        since: "6.0.0",
        summary: "Returns random hexadecimal digits, 256 bits by default",
        complexity: "O(1)",
        parse: |_| Ok(Action::Acl(AclAsk::GenPass)),
        ..EMPTY
    },
    Spec {
        name: "acl|getuser",
        arity: 3,
        flags: "admin noscript loading stale",
        categories: "@admin @slow @dangerous",
        group: "server",
        since: "6.0.0",
        summary: "Describes a user's flags, password hashes and permissions",
        complexity: "Grows with the user's rules",
        parse: |_| Ok(Action::Acl(AclAsk::GetUser)),
        ..EMPTY
    },
    Spec {
        name: "acl|help",
        arity: 2,
        flags: "loading stale",
        categories: "@slow",
        group: "server",
        since: "6.0.0",
        summary: "Lists the subcommands",
        complexity: "O(1)",
        parse: |_| Ok(Action::Acl(AclAsk::Help)),
        ..EMPTY
    },
    Spec {
        name: "acl|list",
        arity: 2,
        flags: "admin noscript loading stale",
        categories: "@admin @slow @dangerous",
        group: "server",
        since: "6.0.0",
        summary: "Returns one line of rules for each user",
        complexity: "Grows with the rules of all users",
        parse: |_| Ok(Action::Acl(AclAsk::List)),
        ..EMPTY
    },
    Spec {
        name: "acl|load",
        arity: 2,
        flags: "admin noscript loading stale",
        categories: "@admin @slow @dangerous",
        group: "server",
        since: "6.0.0",
        summary: "Replaces all users with those in `aclfile`",
        complexity: "Grows with the users, rules and connections of this node",
        parse: |_| Ok(Action::Acl(AclAsk::Load)),
        ..EMPTY
    },
    Spec {
        name: "acl|log",
        arity: -2,
        flags: "admin noscript loading stale",
        categories: "@admin @slow @dangerous",
        group: "server",
        since: "6.0.0",
        summary: "Shows or clears the record of refused commands and logins",
        complexity: "Merges the logs of all cores",
        parse: |_| Ok(Action::Acl(AclAsk::Log)),
        ..EMPTY
    },
    Spec {
        name: "acl|save",
        arity: 2,
        flags: "admin noscript loading stale",
        categories: "@admin @slow @dangerous",
        group: "server",
        since: "6.0.0",
        summary: "Writes all users to `aclfile`",
        complexity: "Grows with the rules of all users",
        parse: |_| Ok(Action::Acl(AclAsk::Save)),
        ..EMPTY
    },
    Spec {
        name: "acl|setuser",
        arity: -3,
        flags: "admin noscript loading stale",
        categories: "@admin @slow @dangerous",
        group: "server",
        since: "6.0.0",
        summary: "Applies rules to a user, and adds the user if it is new",
        complexity: "Grows with the users, rules and connections of this node",
        parse: |_| Ok(Action::Acl(AclAsk::SetUser)),
        ..EMPTY
    },
    Spec {
        name: "acl|users",
        arity: 2,
        flags: "admin noscript loading stale",
        categories: "@admin @slow @dangerous",
        group: "server",
        since: "6.0.0",
        summary: "Names every user",
        complexity: "Grows with the number of users",
        parse: |_| Ok(Action::Acl(AclAsk::Users)),
        ..EMPTY
    },
    Spec {
        name: "acl|whoami",
        arity: 2,
        flags: "noscript loading stale",
        categories: "@slow",
        group: "server",
        since: "6.0.0",
        summary: "Tells which user this connection is logged in as",
        complexity: "O(1)",
        parse: |_| Ok(Action::Acl(AclAsk::WhoAmI)),
        ..EMPTY
    },
];
