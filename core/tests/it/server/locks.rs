//! Races between locks and plain writes that need the real time budgets of a turn.

use super::*;

/// T15: a recall also sends the lock requests of new sessions. No lock may be granted on a key of an open round.
///
/// A long script holds the key `old`, so each write to that key causes a recall. The script also uses up the time for
/// tasks, so a new session asks for its locks at the end of a turn.
#[test]
fn an_increment_is_not_lost_beside_recalls() {
    let (scratch, cpus) = (Scratch::new("recalls"), cpus(1).expect("there is a CPU"));
    let server = Server::start(&scratch, &["--cores", &cpus, "--groups", "4", "--memory", "512MiB"]);
    let [mut busy, mut script, mut plain] = [(); 3].map(|()| server.connect());
    #[expect(clippy::disallowed_methods, reason = "the test paces real clients")]
    let pause = |micros: u64| std::thread::sleep(Duration::from_micros(micros));
    busy.send(&["EVAL", "redis.call('GET', KEYS[1]) for i = 1, 240000000 do end", "1", "old"]);
    pause(300_000);
    let mut waiting = Vec::new();
    for number in 0..40 {
        let (key, mut writers) = (format!("k{number}"), [(); 2].map(|()| server.connect()));
        writers
            .iter_mut()
            .chain([&mut script, &mut plain])
            .for_each(|it| assert_eq!(it.ask(&["PING"]), "PONG"));
        writers[0].send(&["SET", "old", "1"]);
        script.send(&["EVAL", "return redis.call('INCR', KEYS[1])", "1", &key]);
        pause(number % 5 * 200);
        writers[1].send(&["SET", "old", "2"]);
        pause(number % 7 * 300);
        plain.send(&["INCR", &key]);
        assert_ne!(script.receive(), plain.receive(), "both increments of {key} have the same result");
        waiting.push(writers);
    }
}
