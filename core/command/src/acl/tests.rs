//! Who may do what, decided without a connection.

use pinion_protocol::resp::{Arguments, Limits, Next, Parser, Request};

use super::*;
use crate::{CommandError, TABLE, find, resolve};

/// The default user and one more, with these rules.
fn users(rules: &str) -> Users {
    Users::default().with(b"bob", rules.split(' ').map(str::as_bytes)).expect("they are rules")
}

fn with_request<R>(line: &str, then: impl FnOnce(Request<'_>) -> R) -> R {
    let (bytes, mut arguments) = (format!("{line}\r\n"), Arguments::new());
    match Parser::new().next(bytes.as_bytes(), &mut arguments, &Limits::default()) {
        Next::Request { request, .. } => then(request),
        other => panic!("{line}: {other:?}"),
    }
}

/// What the second user is answered: what it may not do, if anything.
fn denied(users: &Users, line: &str) -> Option<Denied> {
    let identity = Identity::proven(users.get(b"bob").expect("it is there").clone());
    with_request(line, |request| match resolve(request, &identity) {
        Err(CommandError::NoPermission(_, denied)) => Some(denied),
        _ => None,
    })
}

fn line(users: &Users) -> String {
    String::from_utf8(users.get(b"bob").expect("it is there").line()).expect("these rules are text")
}

/// O6: a user that was just made may do nothing.
#[test]
fn a_new_user_may_do_nothing_but_say_who_it_is() {
    let users = users("on");
    for spec in TABLE.iter().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands)) {
        if !spec.subcommands.is_empty() {
            continue;
        }
        let mut words: Vec<&str> = spec.name.split('|').collect();
        words.resize((spec.arity.unsigned_abs() as usize).max(words.len()), "1");
        let expected = (!spec.has_flag("no_auth")).then_some(Denied::Command);
        assert_eq!(denied(&users, &words.join(" ")), expected, "{}", spec.name);
    }
}

/// O6: every category allows and forbids the commands that are in it, and no others.
#[test]
fn every_category_holds_for_every_command() {
    for category in Category::all() {
        let name = category.name();
        let (allowed, forbidden) = (
            users(&format!("on ~* &* +@{name}")),
            users(&format!("on ~* &* +@all -@{}", name.to_uppercase())),
        );
        for spec in TABLE.iter().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands)) {
            if !spec.subcommands.is_empty() || spec.has_flag("no_auth") {
                continue;
            }
            // A container that is in a category brings all of its subcommands.
            let container = spec.name.split('|').next().unwrap_or_default();
            let rows = [spec.name, container].map(|name| TABLE.iter().find(|row| row.name == name));
            let categories = rows.into_iter().flatten().chain([spec]).map(|row| row.categories);
            let is_in = categories.flat_map(str::split_ascii_whitespace).any(|own| own[1..] == *name);
            let mut words: Vec<&str> = spec.name.split('|').collect();
            words.resize((spec.arity.unsigned_abs() as usize).max(words.len()), "1");
            let request = words.join(" ");
            assert_eq!(denied(&allowed, &request).is_none(), is_in, "+@{name}: {request}");
            assert_eq!(denied(&forbidden, &request).is_some(), is_in, "-@{name}: {request}");
        }
    }
}

/// O6: subcommands are judged by themselves, and by what was said of their container last.
#[test]
fn subcommands_are_judged_by_themselves() {
    let cases = [
        ("+config|get", "config get port", true),
        ("+config|get", "config set port 1", false),
        ("+config -config|set", "CONFIG Get port", true),
        ("+config -config|set", "CONFIG Set port 1", false),
        ("-config|set +config", "config set port 1", true),
        ("+@all -config", "config get port", false),
        ("+select|0", "select 0", true),
        ("+select|0", "select 1", false),
        ("+select|0 +select", "select 1", true),
        ("+select|0 -select", "select 0", false),
    ];
    for (rules, request, allowed) in cases {
        assert_eq!(denied(&users(&format!("~* {rules}")), request).is_none(), allowed, "{rules}: {request}");
    }
}

/// O6: every form of a key pattern, with commands that read, write and look.
#[test]
fn keys_are_judged_by_how_they_are_used() {
    let cases = [
        ("~a*", "get ab", true),
        ("~a*", "get b", false),
        ("%R~a*", "get ab", true),
        ("%R~a*", "set ab 1", false),
        ("%R~a*", "set ab 1 get", false),
        ("%W~a*", "get ab", false),
        ("%W~a*", "set ab 1", true),
        ("%W~a*", "set ab 1 get", false),
        ("%W~a*", "incr ab", false),
        ("%RW~a*", "incr ab", true),
        ("%R~a* %W~a*", "incr ab", true),
        ("%R~a* %W~ab", "incr ab", false),
        // Whether a key is there is told to whoever may use it in any way.
        ("%W~a*", "exists ab", true),
        ("%W~a*", "exists b", false),
        ("allkeys", "get b", true),
        ("allkeys resetkeys", "get b", false),
        ("~a? ~[xy]", "mget ab x y", true),
    ];
    for (rules, request, allowed) in cases {
        assert_eq!(
            denied(&users(&format!("+@all {rules}")), request).is_none(),
            allowed,
            "{rules}: {request}"
        );
    }
}

/// O6: a request with several keys needs all of them, and the first one that is missing is told.
#[test]
fn every_key_of_a_request_is_checked() {
    let users = users("+@all ~a* %R~r*");
    let cases = [
        ("mget a r", None),
        ("mget a b c", Some(2)),
        ("mset a 1 r 2", Some(3)),
        ("mset a b a2 b", None),
        ("del a a2 r", Some(3)),
        ("copy r a", None),
        ("copy a r", Some(2)),
        ("rename r a", Some(1)),
        ("bitop and a r", None),
        ("bitop and r a", Some(2)),
        ("object encoding b", Some(2)),
        ("ping b", None),
    ];
    for (request, place) in cases {
        assert_eq!(denied(&users, request), place.map(Denied::Key), "{request}");
    }
}

/// O6: a request must pass one selector whole; none lends another its commands or its keys.
#[test]
fn selectors_do_not_add_up() {
    let users = users("on +get ~a* (+set ~b*) (%R~c* +@read)");
    let cases = [
        ("get a", None),
        ("set b 1", None),
        ("get c", None),
        ("set a 1", Some(Denied::Key(1))),
        ("get b", Some(Denied::Key(1))),
        ("mget c c2 a", Some(Denied::Key(3))),
        ("del a", Some(Denied::Command)),
    ];
    for (request, expected) in cases {
        assert_eq!(denied(&users, request), expected, "{request}");
    }
    let cleared = users.with(b"bob", [&b"clearselectors"[..]]).expect("it is a rule");
    assert_eq!(denied(&cleared, "set b 1"), Some(Denied::Command));
}

#[test]
fn only_who_may_do_everything_is_not_checked() {
    let unrestricted = |rules: &str| users(rules).get(b"bob").expect("it is there").is_unrestricted();
    assert!(Users::default().default_user().is_unrestricted());
    assert!(unrestricted("~* &* +@all") && unrestricted("+@all -get +get allkeys allchannels"));
    assert!(unrestricted("-@all (~* &* +@all)"));
    for rules in ["~* +@all", "&* +@all", "~* &* +@all -get", "~* &* +@all resetkeys", "~* &* +@read +@write"]
    {
        assert!(!unrestricted(rules), "{rules}");
    }
}

/// O6: a user without a name does not come back as one whose name is a rule.
#[test]
fn a_user_without_a_name_stands_in_no_file() {
    let users = Users::default().with(b"", [&b"on"[..], b"nopass", b"+@all", b"~*"]).expect("they are rules");
    let after = Users::default().loaded(&users.text(), None).expect("it is a file");
    assert!(after.get(b"on").is_none() && after.get(b"").is_none());
}

/// A user is shown by rules that make it again, and a file that is written is read as it was.
#[test]
fn users_survive_their_file() {
    let rules = "on >secret >other ~a* %R~b %W~c &ch +@read -get +select|0 +config|get (~* +set) (&* -@all)";
    let before = users(rules);
    let text = before.text();
    assert!(!text.windows(6).any(|part| part == b"secret"), "{}", text.escape_ascii());
    let after = Users::default().loaded(&text, None).expect("it was written so");
    assert_eq!(line(&after), line(&before));
    assert_eq!(after.text(), text);
    assert!(
        after.authenticate(b"bob", b"secret").is_some() && after.authenticate(b"bob", b"secre").is_none()
    );
}

/// O7: a file that makes no sense says where and why, every line of it, and shows no secret.
#[test]
fn a_file_that_makes_no_sense_says_where() {
    let text = "user a on\n\nnobody\nuser b >hidden +nonsense\nuser a off\nuser c (+get\nuser d #hidden\nuser e on >hidden <hidden2";
    let error = Users::default().loaded(text.as_bytes(), None).expect_err("five lines are wrong").to_string();
    let parts = [
        "line 3: should start with user keyword",
        "line 4: Error in applying operation '+nonsense': Unknown command",
        "line 5: Duplicate user 'a' found",
        "line 6: Unmatched parenthesis",
        "line 7: The password hash must be",
        "line 8: The password you are trying to remove",
    ];
    for part in parts {
        assert!(error.contains(part), "{part} is missing in {error}");
    }
    assert!(!error.contains("hidden") && !error.contains("line 1"), "{error}");
}

/// O6: passwords are added and removed one by one, by themselves or by their hash; who is off cannot log in.
#[test]
fn passwords_let_in_as_long_as_they_are_there() {
    let hash = Hash::of(b"two").to_string();
    let cases = [
        ("on", [false; 3]),
        ("on >one >two", [true, true, false]),
        ("on >one #HASH", [true, true, false]),
        ("on >one >two <one", [false, true, false]),
        ("on >one >two !HASH", [true, false, false]),
        ("on >one >two resetpass", [false; 3]),
        ("on >one nopass", [true; 3]),
        ("on nopass >one", [true, false, false]),
        ("on nopass resetpass", [false; 3]),
        (">one nopass", [false; 3]),
        ("on >one off", [false; 3]),
        ("on >one reset on", [false; 3]),
    ];
    for (rules, expected) in cases {
        let users = users(&rules.replace("HASH", &hash));
        let lets_in =
            [&b"one"[..], b"two", b"three"].map(|password| users.authenticate(b"bob", password).is_some());
        assert_eq!(lets_in, expected, "{rules}");
    }
    assert!(Users::default().authenticate(b"nobody", b"").is_none());
}

/// A rule that is refused changes nothing, and is told in the words of the oracle.
#[test]
fn refused_rules_leave_the_user() {
    let before = users("on >one ~a +get");
    let long = format!("~{}", "x".repeat(1025));
    let cases = [
        ("+nonsense", "Unknown command or category name in ACL"),
        ("+@nonsense", "Unknown command or category name in ACL"),
        ("-get|x", "Unknown command or category name in ACL"),
        ("+config|nonsense", "Unknown command or category name in ACL"),
        ("+config|get|x", "Allowing first-arg of a subcommand is not supported"),
        ("+select|", "Syntax error"),
        ("nonsense", "Syntax error"),
        ("%~a", "Syntax error"),
        ("%RR~a", "Syntax error"),
        ("%X~a", "Syntax error"),
        ("#1", "The password hash must be exactly 64 characters"),
        ("<two", "The password you are trying to remove from the user does not exist"),
        ("(+nonsense)", "Unknown command or category name in ACL"),
        (&long, "The pattern is longer than 1024 bytes"),
    ];
    for (rule, expected) in cases {
        let refused = before.with(b"bob", [&b"off"[..], rule.as_bytes()]).expect_err(rule);
        let text = String::from_utf8(refused.text()).expect("it is text");
        assert!(
            text.starts_with(&format!("ERR Error in ACL SETUSER modifier '{rule}': {expected}")),
            "{text}"
        );
    }
    let refused = before.with(b"bob", ["allkeys", "~b"].map(str::as_bytes)).expect_err("all keys are there");
    assert!(refused.text().ends_with(b"Try 'resetkeys' to start with an empty list of patterns"));
    let open = before.with(b"bob", ["(~b", "+get"].map(str::as_bytes)).expect_err("it is not closed");
    assert_eq!(open.text(), b"ERR Unmatched parenthesis in acl selector starting at '(~b'.");
    let twice =
        before.with(b"bob", ["(+get", "(~a", "~b)"].map(str::as_bytes)).expect_err("one within another");
    assert!(twice.text().starts_with(b"ERR Error in ACL SETUSER modifier '(+get (~a ~b)'"));
}

/// O6: a connection follows its user, and no other that has its name later.
#[test]
fn an_identity_follows_its_user_alone() {
    let before = users("on nopass +get ~*");
    let mut identity = Identity::proven(before.get(b"bob").expect("it is there").clone());
    let may_get = |identity: &Identity| with_request("get k", |request| resolve(request, identity).is_ok());
    assert!(may_get(&identity));
    let changed = before.with(b"bob", [&b"-get"[..]]).expect("it is a rule");
    assert!(identity.follow(&changed) && !may_get(&identity));
    // Deleted and made anew between two looks.
    let (gone, count) = changed.without([&b"bob"[..], b"nobody", b"default"]);
    let another =
        gone.with(b"bob", ["on", "nopass", "+get", "~*"].map(str::as_bytes)).expect("they are rules");
    assert_eq!(count, 1);
    assert!(!identity.clone().follow(&gone) && !identity.follow(&another));
    assert!(!identity.is_authenticated());
}

/// O6: a password for the default user locks out who comes from then on, and who never gave one stays locked out by it.
#[test]
fn the_password_of_the_default_user_is_asked_of_newcomers() {
    let (open, closed) = (Users::default(), Users::new(Some(b"secret")));
    let (mut early, mut late) = (Identity::new(&open), Identity::new(&closed));
    assert!(early.is_authenticated() && !late.is_authenticated());
    assert!(early.follow(&closed) && early.is_authenticated());
    assert!(late.follow(&open) && late.is_authenticated() && !late.is_proven());
    assert!(late.follow(&closed) && !late.is_authenticated());
}

/// The command that is judged is found as the one that is run.
#[test]
fn containers_lead_to_their_subcommands() {
    with_request("Config GET port", |request| {
        assert_eq!(find(request).expect("it is there").1.name, "config|get");
    });
}

/// Comparing each rule with all earlier ones would take minutes.
#[test]
fn many_rules_keep_their_order_and_lose_their_duplicates() {
    const COUNT: usize = 50_000;
    let all = |before: &str| (0..COUNT).rev().map(|n| format!("{before}{n}")).collect::<Vec<_>>().join(" ");
    let rules = ["%R~", "%W~", "&", "&", "+select|x", "+select|X", ">", ">"].map(all).join(" ");
    let users = users(&format!("{rules} <7 >7{}", " (+get)".repeat(COUNT)));
    let (bob, line) = (users.get(b"bob").expect("it is there"), line(&users));
    assert_eq!((bob.passwords().len(), bob.selectors().len()), (COUNT, COUNT));
    assert_eq!(bob.passwords().last(), Some(&hash::Hash::of(b"7")));
    assert!(line.contains(&format!(" {} resetchannels {} -@all {} (", all("~"), all("&"), all("+select|x"))));
}

/// O6: each check fails under its planted bug.
#[cfg(debug_assertions)]
#[test]
fn bugs_of_permissions_are_caught() {
    use pinion_io::planted::assert_caught;

    assert_caught("only-the-first-key-checked", &["acl::tests::every_key_of_a_request_is_checked"]);
    assert_caught("selectors-add-up", &["acl::tests::selectors_do_not_add_up"]);
    assert_caught("deleted-user-stays", &["acl::tests::an_identity_follows_its_user_alone"]);
}
