//! ACL.

use crate::command::action::{AclAsk, Action};
use crate::command::table::{EMPTY, Spec};

pub(in crate::command::family) const ACL: &[Spec] = &[
    Spec {
        name: "acl|cat",
        arity: -2,
        flags: "noscript loading stale",
        categories: "@slow",
        group: "server",
        since: "6.0.0",
        summary: "List the ACL categories or the commands inside a category",
        complexity: "O(1) since the categories and commands are a fixed set.",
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
        summary: "Remove the specified ACL users and the associated rules",
        complexity: "O(1) amortized time considering the typical user.",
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
        summary: "Returns whether the user can execute the given command without executing the command.",
        complexity: "O(1).",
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
        summary: "Generate a pseudorandom secure password to use for ACL users",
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
        summary: "Get the rules for a specific ACL user",
        complexity: "O(N). Where N is the number of password, command and pattern rules that the user has.",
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
        summary: "Show helpful text about the different subcommands",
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
        summary: "List the current ACL rules in ACL config file format",
        complexity: "O(N). Where N is the number of configured users.",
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
        summary: "Reload the ACLs from the configured ACL file",
        complexity: "O(N). Where N is the number of configured users.",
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
        summary: "List latest events denied because of ACLs in place",
        complexity: "O(N) with N being the number of entries shown.",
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
        summary: "Save the current ACL rules in the configured ACL file",
        complexity: "O(N). Where N is the number of configured users.",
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
        summary: "Modify or create the rules for a specific ACL user",
        complexity: "O(N). Where N is the number of rules provided.",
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
        summary: "List the username of all the configured ACL rules",
        complexity: "O(N). Where N is the number of configured users.",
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
        summary: "Return the name of the user associated to the current connection",
        complexity: "O(1)",
        parse: |_| Ok(Action::Acl(AclAsk::WhoAmI)),
        ..EMPTY
    },
];
