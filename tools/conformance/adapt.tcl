# What the suite of redis-server is told about a server that is not redis-server, when it runs. Read by its test_helper.tcl
# (see redis-suite), which has defined its procedures by then.

# adapt PROC OLD NEW: exchanges a piece of a procedure of the suite; fails when the suite has changed.
proc adapt {name old new} {
    set body [info body $name]
    if {[string first $old $body] < 0} { error "adapt.tcl: $name has no `$old`" }
    set arguments {}
    foreach argument [info args $name] {
        if {[info default $name $argument default]} { lappend arguments [list $argument $default] } else { lappend arguments $argument }
    }
    proc $name $arguments [string map [list $old $new] $body]
}

# Units set up redis-server's storage (save, appendonly, …) before they begin; a server without such a setting is as it is.
adapt run_external_server_test {r config set $param $val} {catch {r config set $param $val}}
# Scripts are forgotten between units; a server without them has none.
adapt run_external_server_test {r function flush} {catch {r function flush}}
# A test that fails inside MULTI leaves the transaction open, and the commands of the next test would be queued.
# This comes before the next adaptation, because Pinion rejects CLIENT UNPAUSE inside MULTI.
adapt test {incr ::num_failed} {if {[regexp -nocase {\mr multi\M} $code]} {catch {r discard}}; incr ::num_failed}
# In the unit about pauses a test that fails leaves the clients paused, and the next one would stand still.
adapt test {incr ::num_failed} {if {[string match *pause* $::curfile]} {catch {r client unpause}}; incr ::num_failed}
# Hash tests select an encoding with the hash-max-* settings, also outside a test, where an error would end the unit.
# Pinion has no such settings and the run ignores encodings, so these commands are not sent.
adapt r {set level 0} {
    if {[regexp {/(hash|keyspace)\.tcl$} $::curfile] && [string match {config set hash-max-*} [lrange $args 0 2]]} {return OK}
    set level 0
}

# The suite skips a whole block with one line: name each test in its text instead. One that stands in a loop counts once.
proc ignore_each {code why} {
    foreach {- name} [regexp -all -inline -line {^\s*test\s+(.*\S)} $code] {
        send_data_packet $::test_server_fd ignore "$name: $why"
    }
}
foreach block {tags start_server} {
    adapt $block {send_data_packet $::test_server_fd ignore $err} {ignore_each $code $err}
}

# Stream tests set the size of a node. Pinion has no such setting, and its blocks always have 100 entries.
adapt r {set level 0} {
    if {[string match -nocase {config set stream-node-max-entries *} $args]} {return OK}
    set level 0
}

# An UNSUBSCRIBE without channels is not waited for, so a PUBLISH through another core could overtake it.
adapt consume_subscribe_messages {set numsub -1} {
    if {$channels eq {}} {while {[lindex [$client read] 2] > 0} {}}
    set numsub -1
}
# The sharded pub/sub tests work with an external server, except for the two that start a replica.
adapt tags_acceptable {[lsearch $tags "external:skip"] >= 0} {[lsearch $tags "external:skip"] >= 0 && "pubsubshard" ni $tags}
lappend ::skiptests {setup replication for following tests} {publish message to master and receive on replica}
# These tests expect an invalidation from a read that finds an expired key, or from an eviction. Pinion has neither. When
# they fail, they leave replies unread or settings changed, and the following tests fail too.
lappend ::skiptests {Tracking gets notification of lazy expired keys} \
    {Tracking invalidation message is not interleaved with multiple keys response} \
    {Tracking invalidation message of eviction keys should be before response}
# This one needs scripts. When it fails, it leaves tracking on for a connection that does not expect pushes.
lappend ::skiptests {Invalid keys should not be tracked for scripts in NOLOOP mode}
