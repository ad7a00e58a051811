//! Bugs planted on purpose in the crates of `core`, by name; see `pinion_io::planted` for how they are chosen.
//!
//! | name | what goes wrong |
//! |---|---|
//! | `read-forgets-own-write` | a read does not wait for the earlier writes of its connection |
//! | `cut-without-locks` | the timestamp of a snapshot is taken while transactions commit |
//! | `blocked-served-in-reverse` | the newest blocked client of a round is attempted first |
//! | `blocked-client-not-recalled` | the leader keeps the request of a client that has stopped waiting |
//! | `timed-out-waiter-drops-element` | a blocked pop whose attempt succeeds after its timeout replies with a null |
//! | `read-misses-retried-write` | a read is answered although an earlier write of its connection waits for a retry |
//! | `retried-read-sees-later-write` | a write does not wait for its connection's unanswered read of the same key |
//! | `session-forgets-its-writes` | a session reads from a replica that lacks the session's own writes |
//! | `session-token-ignored` | a connection reads from a replica that lacks the writes before its token |
//! | `stale-bound-ignored` | a stale read may be a thousand times as old as its bound |
//! | `retirement-leaves-doubt` | a write gets `UNKNOWN` although its retired group cannot have executed it |
//! | `retirement-clears-all-doubt` | a write that a retired group has executed runs again in the new owner |
//! | `replies-unacknowledged` | an idle origin leaves its large replies in the caches |
//! | `lost-pop-not-inquired` | a blocked pop whose reply was lost is simply attempted again |
//! | `displaced-request-overtaken` | a connection sends new requests while an earlier one waits for new routes |
//! | `halted-script-keeps-writes` | a script that exceeds a limit or is killed is not undone |
//! | `script-cache-unchecked` | a core validates its cache of scripts only once |
//! | `stale-libraries-reused` | a call that runs again does not read the epoch of the registry again |
//! | `message-delivered-twice` | a message of requests reaches another core twice |
//! | `reply-out-of-turn` | the reply of a later command leaves before that of an earlier one |
//! | `upload-only-to-holders` | an upload does not replace the holders of its blob that have failed |
//! | `dead-holder-not-replaced` | the object files of a dead node are not copied to other nodes |
//! | `full-holder-not-replaced` | no other node takes the object files that a full node lacks |
//! | `copy-deleted-unconfirmed` | a node deletes an object file before the others have verified theirs |
//! | `object-file-not-synced` | the bytes of an object file are not synced |
//! | `object-name-not-synced` | the name of an object file is not synced |
//! | `object-read-before-sync` | an object file can be read before its name is durable |
//! | `volume-not-synced` | a link points to a file whose name on its volume is not durable |
//! | `copy-takes-volumes` | an independent copy of a data directory adopts the volumes of its original |
//! | `separated-links-stay` | links that a copy has separated count as links to different files |
//! | `orphans-removed-at-once` | files on volumes that have no link are removed although groups are damaged |
//! | `directory-not-locked` | a server uses a data directory without locking it |
//! | `overload-is-final` | overload is answered with an error after which no client tries again |
//! | `fetching-times-out` | a member gives up large replies at the timeout, although its client is reading them |
//! | `takes-unpaced` | a pipeline pops all its elements at once, although its client does not read |
//! | `retry-repeats-all-replies` | a retry also fetches the replies that have arrived |
//! | `read-overtakes-returned-write` | a read is sent again although the write before it runs as a job |
//! | `waiting-read-counts-as-long` | a few reads of a locked key hold back all new connections |
//! | `shipped-pipeline-refused` | a full coordinator refuses a script in the middle of a pipeline |
//! | `stuck-reads-block-others` | a few unanswered reads keep new connections and readers of long values waiting |
//! | `silent-group-holds-locks` | transactions keep other keys locked while they wait for an unavailable group |
//! | `short-reads-wait-for-room` | small transactions wait while the replies of other clients fill the memory |
//! | `chunks-crowd-out-replies` | short replies are refused while long chunks fill the memory |
//! | `discarded-reply-stays-open` | a replica keeps the snapshot of a streamed reply that a retry has replaced |
//! | `reply-suspended-within-element` | a suspended XRANGE holds an entry outside the memory budget |
//! | `streamed-reply-blocks-pipeline` | a client that sends before it reads deadlocks behind a streamed reply |
//! | `long-request-batched` | a large write in an ordered pipeline gets the lower limit of a transaction |
//! | `first-chunk-leaves-at-once` | a failover breaks off a streamed reply that would have fit in memory |
//! | `steps-share-a-lane` | snapshot commands wait behind commands in steps |
//! | `streamed-reply-repeated` | a read runs again although a part of its reply has left |
//! | `slow-readers-look-stopped` | reads stop waiting for reply memory although clients keep taking replies |
//! | `copying-block-batched` | a block that copies in one group gets the lower write limit of a job |
//! | `pages-unpaced` | many KEYS commands collect their pages at the same time, until none fits |
//! | `large-read-refused` | a member refuses a read whose reply does not fit, instead of running it again |
//! | `shipped-script-overtakes` | the scripts of a pipeline run on different cores |
//! | `replies-never-pause` | a client that takes no replies is read on |
//! | `slow-reader-spared` | a client that takes a little now and then keeps all replies that were made ahead for it |
//! | `turn-without-bound` | a turn takes in all that clients have sent |
//! | `open-without-password` | any address is listened on, password or not |
//! | `password-shown` | the debug output of a configuration holds the password |
//! | `password-not-asked` | a connection may do everything before it gave the password |
//! | `only-the-first-key-checked` | a user may use any key behind the first one of a command |
//! | `deleted-user-stays` | the connections of a deleted user go on |
//! | `stale-login-kept` | a login with a revoked password, on a node without a lease, later gets data |
//! | `revoked-user-changes-users` | a deleted user creates itself again through a node that was cut off |
//! | `selectors-add-up` | a user may run any of its commands with any of its keys |
//! | `strangers-let-in` | protected mode lets other machines in while no password is asked |
//! | `secrets-in-sketches` | SLOWLOG shows the arguments of AUTH and its kin |
//! | `client-certificate-not-asked` | a client without a certificate comes in though it must have one |
//! | `node-certificate-not-asked` | who shows no certificate comes in at the port for nodes |
//! | `level-of-a-silent-node` | what a node said of its level counts however long it has been silent |
//! | `reply-held-back` | a reply that counts as sent waits for up to twelve milliseconds |
//! | `replies-after-background` | a turn does work of the background before its replies leave |
//! | `trail-of-another-flight` | the stages of a request that another core serves begin with those of an earlier one |
//! | `core-kept-busy` | no bug, but what `pinionctl latency` is to find: the last core works 20 ms on every request |
//! | `error-without-remedy` | errors of start-up give the bare reason of the system, or none |
//! | `retried-read-overtaken` | a read keeps its reply although an earlier read of its connection is sent again |
//! | `rerouted-wait-fails` | a blocked client gets `TRYAGAIN` if ranges change as its time runs out |
//! | `order-ignored` | a command does not wait for the earlier commands of its pipeline |
//! | `filters-ignored` | messages go to nodes without subscribers |
//! | `filter-outlives-lease` | a publisher keeps using the filter of a node that it no longer hears |
//! | `subscription-unannounced` | SUBSCRIBE is answered before other nodes know of it |
//! | `failed-write-ignored` | a write runs although an earlier write of its pipeline has failed |
