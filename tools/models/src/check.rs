//! Explores all states of a protocol, and checks that it can finish from each of them.
//!
//! The `eventually` properties of `stateright` miss cycles, and retries are cycles. This module records
//! the transitions instead, and searches backwards from the finished states.

use std::fmt::Debug;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex};

use stateright::{Checker, Expectation, HasDiscoveries, Model, Property};

/// The invariant that reliable actions alone lead from every state to a finished one.
pub const CAN_FINISH: &str = "can finish";

/// A protocol within fixed bounds.
pub trait Protocol: Sized + Send + Sync + 'static {
    type State: Clone + Debug + Eq + Hash + Send + Sync;
    type Action: Copy + Debug + PartialEq;

    fn initial(&self) -> Self::State;

    /// Lists the actions that are enabled.
    fn actions(&self, state: &Self::State, actions: &mut Vec<Self::Action>);

    fn act(&self, state: &mut Self::State, action: Self::Action);

    /// Whether progress may depend on an action. It may not depend on a fault, or on a message that
    /// nobody would send again.
    fn is_reliable(&self, state: &Self::State, action: Self::Action) -> bool;

    fn is_finished(&self, state: &Self::State) -> bool;

    /// The invariants, and the situations that a check can demand to reach.
    fn properties() -> Vec<Property<Search<Self>>>;

    /// One line of a counterexample.
    fn describe(&self, _state: &Self::State, action: Self::Action) -> String {
        format!("{action:?}")
    }
}

/// One exploration of a protocol.
pub struct Search<P: Protocol> {
    pub protocol: Arc<P>,
    properties: Vec<Property<Self>>,
    graph: Mutex<Graph>,
    /// The states from which an earlier search found no way to finish, in ascending order.
    stuck: Vec<u64>,
}

/// States are named by their fingerprints.
#[derive(Default)]
struct Graph {
    states: Vec<u64>,
    finished: Vec<u64>,
    /// The target and the origin of each reliable transition.
    edges: Vec<(u64, u64)>,
}

/// Collects the many small fields of a state, because hashing them together is faster.
struct Bytes(Vec<u8>);

impl Hasher for Bytes {
    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        self.0.extend_from_slice(bytes);
    }

    fn finish(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        hasher.write(&self.0);
        hasher.finish()
    }
}

/// A state with its fingerprint.
#[derive(Clone, PartialEq)]
pub struct Hashed<S>(pub S, pub u64);

impl<S: Hash> Hashed<S> {
    fn new(state: S) -> Self {
        let mut bytes = Bytes(Vec::with_capacity(512));
        state.hash(&mut bytes);
        Self(state, bytes.finish())
    }
}

impl<S> Hash for Hashed<S> {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        hasher.write_u64(self.1);
    }
}

impl Graph {
    fn stuck(mut self) -> Vec<u64> {
        self.states.sort_unstable();
        self.edges.sort_unstable();
        let mut can_finish = vec![false; self.states.len()];
        while let Some(state) = self.finished.pop() {
            let at = self.states.binary_search(&state).expect("the state was visited");
            if !std::mem::replace(&mut can_finish[at], true) {
                let edges = &self.edges[self.edges.partition_point(|edge| edge.0 < state)..];
                self.finished.extend(edges.iter().take_while(|edge| edge.0 == state).map(|edge| edge.1));
            }
        }
        self.states.into_iter().zip(can_finish).filter(|(_, can)| !can).map(|(state, _)| state).collect()
    }
}

impl<P: Protocol> Model for Search<P> {
    type State = Hashed<P::State>;
    type Action = P::Action;

    fn init_states(&self) -> Vec<Self::State> {
        vec![Hashed::new(self.protocol.initial())]
    }

    fn actions(&self, Hashed(state, fingerprint): &Self::State, actions: &mut Vec<P::Action>) {
        let mut graph = self.graph.lock().unwrap();
        graph.states.push(*fingerprint);
        graph.finished.extend(self.protocol.is_finished(state).then_some(fingerprint));
        self.protocol.actions(state, actions);
    }

    fn next_state(&self, Hashed(state, fingerprint): &Self::State, action: P::Action) -> Option<Self::State> {
        let mut next = state.clone();
        self.protocol.act(&mut next, action);
        let next = (next != *state).then(|| Hashed::new(next))?;
        if self.protocol.is_reliable(state, action) {
            self.graph.lock().unwrap().edges.push((next.1, *fingerprint));
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        self.properties.clone()
    }
}

/// An invariant, and a shortest run that violates it.
struct Violation(&'static str, String);

/// Returns the graph and the `sometimes` properties that were reached.
fn explore<P: Protocol>(
    protocol: &Arc<P>,
    mut properties: Vec<Property<Search<P>>>,
    stuck: Vec<u64>,
) -> Result<(Graph, Vec<&'static str>), Violation> {
    properties.push(Property::<Search<P>>::always(CAN_FINISH, |search, state| {
        search.stuck.binary_search(&state.1).is_err()
    }));
    let search = Search { protocol: protocol.clone(), properties, graph: Mutex::default(), stuck };
    let checker = search.checker().finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    let graph = std::mem::take(&mut *checker.model().graph.lock().unwrap());
    let mut found = checker.discoveries();
    for invariant in checker.model().properties.iter().filter(|it| it.expectation == Expectation::Always) {
        if let Some(path) = found.remove(invariant.name) {
            let lines = path.into_vec().into_iter().map(|(Hashed(state, _), action)| match action {
                Some(action) => format!("  {}\n", protocol.describe(&state, action)),
                None => format!("  {state:?}"),
            });
            return Err(Violation(invariant.name, lines.collect()));
        }
    }
    assert_eq!(graph.states.len(), checker.unique_state_count(), "the search was not exhaustive");
    Ok((graph, found.into_keys().collect()))
}

fn check<P: Protocol>(
    protocol: P,
    properties: Vec<Property<Search<P>>>,
) -> Result<Vec<&'static str>, Violation> {
    let protocol = Arc::new(protocol);
    let (graph, reached) = explore(&protocol, properties, Vec::new())?;
    println!("{} states", graph.states.len());
    let stuck = graph.stuck();
    if stuck.is_empty() {
        return Ok(reached);
    }
    Err(explore(&protocol, Vec::new(), stuck).err().expect("a stuck state is reached again"))
}

/// Asserts that all invariants hold, and that the protocol reaches each of the `situations`.
pub fn assert_correct<P: Protocol>(protocol: P, situations: &[&str]) {
    let mut properties = P::properties();
    properties.retain(|it| it.expectation == Expectation::Always || situations.contains(&it.name));
    let reached = check(protocol, properties)
        .unwrap_or_else(|Violation(name, run)| panic!("{name:?} is violated:\n{run}"));
    for situation in situations {
        assert!(reached.contains(situation), "{situation:?} is never reached");
    }
}

/// Asserts that a broken protocol violates an invariant, and prints the counterexample.
pub fn assert_violates<P: Protocol>(protocol: P, bug: impl Debug, invariant: &str) {
    let mut properties = P::properties();
    properties.retain(|it| it.name == invariant);
    match check(protocol, properties) {
        Err(Violation(name, run)) if name == invariant => println!("{bug:?} violates {name:?}:\n{run}"),
        _ => panic!("{bug:?} does not violate {invariant:?}"),
    }
}
