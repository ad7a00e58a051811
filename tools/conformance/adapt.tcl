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
# A test that fails inside MULTI leaves the transaction open, and the commands of the next test would be queued.
# This comes before the next adaptation, because Pinion rejects CLIENT UNPAUSE inside MULTI.
adapt test {incr ::num_failed} {if {[regexp -nocase {\mr multi\M} $code]} {catch {r discard}}; incr ::num_failed}
# In the unit about pauses a test that fails leaves the clients paused, and the next one would stand still.
adapt test {incr ::num_failed} {if {[string match *pause* $::curfile]} {catch {r client unpause}}; incr ::num_failed}
# Tests select an encoding with these settings, also outside a test, where an error would end the unit. Pinion's encodings are
# not configurable and the run ignores encodings, so these commands are not sent.
adapt r {set level 0} {
    if {[regexp -nocase {^config set ((hash|list|set|zset)-max-\S+|list-compress-depth|hll-sparse-max-bytes|stream-node-max-entries) } \
            [join [lrange $args 0 3]]] && ![string match *introspection* $::curfile]} {return OK}
    if {[lrange $args 0 1] eq {debug quicklist-packed-threshold}} {return OK}
    # An error here would end the block of scripting tests that it opens.
    if {[lrange $args 0 1] eq {debug set-disable-deny-scripts}} {return OK}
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

# skip WHY PATTERN…: does not run the matching tests, and counts them as left out for that reason.
set ::skipped_tests {}
proc skip {why args} {
    foreach pattern $args { dict set ::skipped_tests $pattern $why }
}
adapt test {set tags [concat $::tags $tags]} {
    dict for {pattern why} $::skipped_tests {
        if {[string match $pattern $name]} {return [send_data_packet $::test_server_fd ignore "$name: $why"]}
    }
    set tags [concat $::tags $tags]
}

# An UNSUBSCRIBE without channels is not waited for, so a PUBLISH through another core could overtake it.
adapt consume_subscribe_messages {set numsub -1} {
    if {$channels eq {}} {while {[lindex [$client read] 2] > 0} {}}
    set numsub -1
}
# The sharded pub/sub tests work with an external server, except for the two that start a replica.
adapt tags_acceptable {[lsearch $tags "external:skip"] >= 0} {[lsearch $tags "external:skip"] >= 0 && "pubsubshard" ni $tags}
skip {needs a Redis replica} {setup replication for following tests} {publish message to master and receive on replica}
# These tests expect an invalidation from a read that finds an expired key, or from an eviction. Pinion has neither. When
# they fail, they leave replies unread or settings changed, and the following tests fail too.
skip {needs lazy expiry or eviction} {Tracking gets notification of lazy expired keys} \
    {Tracking invalidation message is not interleaved with multiple keys response} \
    {Tracking invalidation message of eviction keys should be before response}
# CLIENT PAUSE WRITE holds every script that is not sent with an _RO command, so these tests would wait for ever.
skip {needs scripts that pass a pause by their flags} {Test RO scripts are not blocked by pause RO} \
    {Test read-only scripts in mutli-exec are not blocked by pause RO}
# Pinion tracks the declared keys of every script, also if it reads none. The further invalidations would confuse later tests.
skip {needs tracking of only those scripts that read} {Invalid keys should not be tracked for scripts in NOLOOP mode} \
    {Tracking only occurs for scripts when a command calls a read-only command}
# These tests wait until a long script makes the server answer BUSY. In Pinion, other clients go on beside a script.
skip {needs a server that a script blocks} {Timedout *} {FUNCTION - test function kill} {FUNCTION - test * kill not working on *} \
    {*and script timeout} {SHUTDOWN NOSAVE can kill a timedout script anyway}
# Scripts cannot call DEBUG. The first pattern leaves out the tests of malformed numbers, which do not call it.
skip {needs DEBUG inside a script} {test RESP?/? [a-ln-z]* protocol parsing} {test RESP?/? map protocol parsing} \
    {test resp3 attribute protocol parsing} {Script block the time during execution}
# When this test fails, it leaves active expiry switched off.
skip {needs DEBUG OBJECT of an expired key} {Script delete the expired key}
# The suite reports a failure in this test's nested server block without the test's name.
skip {needs a Redis replica} {INCRBYFLOAT: We can call scripts expanding *}
# MONITOR shows a script, but not its commands, so these tests would wait for ever.
skip {needs a script's commands in MONITOR} {MONITOR can log commands issued by *}
# This test adds a million members in one script. When it fails, it leaves a latency threshold that disturbs later tests.
skip {needs a script that writes more than 128 MiB} {LATENCY of expire events are correctly collected}
# This one shapes Redis's hash table with a child process and DEBUG HTSTATS-KEY.
skip {needs Redis's hash table and fork} {SRANDMEMBER with a dict containing long chain}

# These tests send a blocking command and then use another connection at once. Through another core, the second command could
# overtake the first, so the test is made to wait until the client is blocked.
adapt test {set test_start_time} {
    if {[string match {Blocking XREAD*: *} $name]} {
        regsub -all -line {^\s*\$rd XREAD.* BLOCK 0 .*$} $code {&; wait_for_blocked_clients_count 1} code
    } elseif {$name eq {BRPOPLPUSH with multiple blocked clients}} {
        regsub -all -line {^\s*\$rd(\d) brpoplpush .*$} $code {&; wait_for_blocked_clients_count \1} code
    }
    set test_start_time}
