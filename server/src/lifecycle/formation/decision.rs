//! Decides whether a node without data forms a cluster, joins one or waits, based on the answers of
//! the nodes in `--join`.

use std::collections::BTreeMap;
use std::fmt::Display;

use crate::members::Candidate;
use crate::members::peer_client::{Certainty, MemberReport, PeerAnswer};

/// This node's own state while it forms or joins a cluster.
#[derive(Debug, Clone)]
pub(super) struct Own {
    pub(super) candidate: Candidate,
    /// The name of the node whose new cluster this node has promised to join during bootstrap (`--join`).
    /// Empty before such a promise.
    pub(super) promised_name: String,
    /// This node's peer URLs, sorted.
    pub(super) peer_urls: Vec<String>,
    /// Minimum number of nodes to form a new cluster (`--expect`). With 0, this node only joins one.
    pub(super) expect: usize,
}

impl Own {
    /// Records a promise to join another node's cluster. Under its present id, this node can then
    /// not form a cluster.
    pub(super) fn promise(&mut self, id: u64, name: &str) {
        self.candidate.promised_to = Some(id);
        name.clone_into(&mut self.promised_name);
    }

    /// Withdraws the promise to join another node's cluster. This node continues under a new id.
    pub(super) fn release(&mut self, new_id: u64) {
        self.candidate.id = new_id;
        self.candidate.promised_to = None;
    }
}

/// The next step of a node without data.
#[derive(Debug)]
pub(super) enum Decision {
    /// This node forms a cluster.
    Form,
    /// This node promises to join the cluster that the named node forms.
    Promise { id: u64, name: String },
    /// This node withdraws its promise, because the node that received it is unable to form a
    /// cluster.
    Release,
    /// This node asks a member to add it.
    Join,
    /// This node replaces the member with this id, whose data is lost.
    Heal(Box<MemberReport>, u64),
    /// This node asks again later. Holds the reason.
    Wait(String),
}

/// Decides what a node does, given the answers at all listed addresses.
pub(super) fn decide<P: Display>(
    own: &Own,
    answers: &[(P, Result<PeerAnswer, impl Display>)],
) -> Decision {
    let running = answers.iter().filter_map(|(place, answer)| match answer {
        Ok(PeerAnswer::Running(report)) => Some((place, report)),
        _ => None,
    });
    let running: Vec<_> = running.collect();
    // Only confirmed reports count, because a member without a leader may not know the newest
    // membership changes.
    let is_confirmed =
        |(_, report): &&(&P, &MemberReport)| report.certainty == Certainty::Confirmed;
    let mut confirmed = running.iter().filter(is_confirmed);
    let Some((place, report)) = confirmed.next() else {
        return match running.first() {
            Some((place, report)) => Decision::Wait(format!(
                "it waits for a leader of cluster {:x}, which the member at {place} does not have. \
                 If more than half of its members are lost for good, start one of the others once \
                 with --force-new-cluster",
                report.cluster_id
            )),
            None => without_cluster(own, answers),
        };
    };
    if let Some((other, second)) =
        confirmed.find(|(_, other)| other.cluster_id != report.cluster_id)
    {
        return Decision::Wait(format!(
            "there are two clusters: {place} belongs to {:x}, and {other} to {:x}. Stop the members \
             of one of them, and delete their data directories",
            report.cluster_id, second.cluster_id
        ));
    }
    let mut members = report.members.members();
    match members.find(|member| member.peer_urls == own.peer_urls) {
        Some(member) if member.id != own.candidate.id => {
            Decision::Heal(Box::new((*report).clone()), member.id)
        }
        _ => Decision::Join,
    }
}

/// Decides what a node does while no member of a cluster answers.
fn without_cluster<P: Display>(
    own: &Own,
    answers: &[(P, Result<PeerAnswer, impl Display>)],
) -> Decision {
    let wait = |why: &str| Decision::Wait(why.to_owned());
    // Keyed by node id, because one node may answer at several addresses.
    let mut nodes = BTreeMap::new();
    let mut silent = Vec::new();
    for (place, answer) in answers {
        match answer {
            Ok(PeerAnswer::New(_, Some(node))) => drop(nodes.insert(node.id, node)),
            Ok(PeerAnswer::New(_, None)) => silent.push(format!("{place} (it has no --join)")),
            Ok(PeerAnswer::Healing(_)) => silent.push(format!("{place} (it heals)")),
            Ok(PeerAnswer::Running(_)) => {}
            Err(error) => silent.push(format!("{place} ({error})")),
        }
    }
    if let Some(id) = own.candidate.promised_to {
        let name = &own.promised_name;
        let has_started_anew = nodes.values().any(|node| node.name == *name);
        return match nodes.get(&id) {
            Some(node) if node.promised_to.is_none() => {
                Decision::Wait(format!("it joins the cluster that {name} forms"))
            }
            None if !has_started_anew => Decision::Wait(format!(
                "it has promised to join {name}, which may have formed a cluster but does not \
                 answer. If {name} never comes back, restart this node"
            )),
            _ => Decision::Release,
        };
    }
    if own.candidate.was_member {
        return wait(
            "it waits for a member of its cluster, because its data directory has files of a \
             former member. If there is to be a new cluster, delete these files",
        );
    }
    if !silent.is_empty() {
        let silent = silent.join(", ");
        return Decision::Wait(format!(
            "it waits until all listed nodes answer, because one may have data; not yet: {silent}"
        ));
    }
    if !nodes.contains_key(&own.candidate.id) {
        return wait(
            "it waits until one of the listed addresses leads to this node: check \
             --listen-peer-urls, --join and DNS, which must also list nodes that are not ready",
        );
    }
    if let Some(former) = nodes.values().find(|node| node.was_member) {
        let name = &former.name;
        return Decision::Wait(format!("it waits for the cluster to which {name} belonged"));
    }
    form_or_promise(own, &nodes)
}

/// Decides what a node does if all listed nodes are new.
fn form_or_promise(own: &Own, nodes: &BTreeMap<u64, &Candidate>) -> Decision {
    let id = own.candidate.id;
    let count = nodes.len();
    if own.expect == 0 {
        let why = "it waits for a running cluster, because it forms none without --expect";
        return Decision::Wait(why.to_owned());
    }
    if count < own.expect {
        let expect = own.expect;
        return Decision::Wait(format!(
            "it waits for more nodes: {count} of {expect} are there"
        ));
    }
    let mut by_name: Vec<_> = nodes.values().collect();
    by_name.sort_by(|a, b| a.name.cmp(&b.name));
    if let Some(pair) = by_name.windows(2).find(|pair| pair[0].name == pair[1].name) {
        let name = &pair[0].name;
        return Decision::Wait(format!(
            "two nodes have the name {name:?}: give each its own"
        ));
    }
    match by_name.first() {
        Some(first) if first.id != id && first.promised_to.is_none() => Decision::Promise {
            id: first.id,
            name: first.name.clone(),
        },
        Some(first) if first.id != id => {
            let name = &first.name;
            Decision::Wait(format!(
                "it waits for {name}, which has promised to join another node"
            ))
        }
        _ => {
            let others = by_name.iter().filter(|node| node.id != id);
            let missing = others.filter(|node| node.promised_to != Some(id));
            let missing: Vec<_> = missing.map(|node| node.name.as_str()).collect();
            if missing.is_empty() {
                Decision::Form
            } else {
                Decision::Wait(format!(
                    "it forms a cluster when these nodes have promised to join it: {}",
                    missing.join(", ")
                ))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use varve_engine::conformance::Random;
    use varve_raft::{Member, Membership};

    use super::*;

    fn own(name: &str, id: u64, expect: usize) -> Own {
        let candidate = Candidate {
            id,
            name: name.to_owned(),
            ..Candidate::default()
        };
        Own {
            candidate,
            promised_name: String::new(),
            peer_urls: vec![format!("http://{name}:1")],
            expect,
        }
    }

    fn new(name: &str, id: u64, promised_to: u64) -> Result<PeerAnswer, String> {
        let mut node = own(name, id, 0).candidate;
        node.promised_to = Some(promised_to).filter(|id| *id != 0);
        Ok(PeerAnswer::New(0, Some(node)))
    }

    /// Returns the answer of a member of a cluster with these members.
    fn running(cluster_id: u64, members: &[(u64, &str)]) -> Result<PeerAnswer, String> {
        let mut membership = Membership::default();
        for (id, name) in members {
            membership.insert(Member {
                id: *id,
                peer_urls: vec![format!("http://{name}:1")],
                ..Member::default()
            });
        }
        Ok(PeerAnswer::Running(MemberReport {
            url: String::new(),
            cluster_id,
            members: membership,
            certainty: Certainty::Confirmed,
            stamp: None,
        }))
    }

    fn leaderless() -> Result<PeerAnswer, String> {
        let Ok(PeerAnswer::Running(mut report)) = running(7, &[(1, "a"), (2, "b")]) else {
            panic!()
        };
        report.certainty = Certainty::Unconfirmed;
        Ok(PeerAnswer::Running(report))
    }

    fn former(name: &str, id: u64) -> Result<PeerAnswer, String> {
        let Ok(PeerAnswer::New(_, Some(mut node))) = new(name, id, 0) else {
            panic!()
        };
        node.was_member = true;
        Ok(PeerAnswer::New(0, Some(node)))
    }

    fn decision(own: &Own, answers: Vec<Result<PeerAnswer, String>>) -> String {
        let places = ["p0", "p1", "p2", "p3"].into_iter();
        match decide(own, &places.zip(answers).collect::<Vec<_>>()) {
            Decision::Form => "form".to_owned(),
            Decision::Promise { id, name } => format!("promise {name} {id}"),
            Decision::Release => "release".to_owned(),
            Decision::Join => "join".to_owned(),
            Decision::Heal(report, id) => format!("heal {id} of {}", report.cluster_id),
            Decision::Wait(why) => format!("wait: {why}"),
        }
    }

    #[test]
    fn a_new_node_decides_how_to_start_from_the_answers_of_its_peers() {
        let down = || Err("refused".to_owned());
        let a = |to| new("a", 1, to);
        let b = |to| new("b", 2, to);
        let c = |to| new("c", 3, to);
        let other = || Ok(PeerAnswer::New(0, None));
        let heals = || Ok(PeerAnswer::Healing(4));
        // Each case lists the answers that node b receives. Node b expects a cluster of three.
        for (answers, expected) in [
            // A running cluster takes precedence, whatever the other nodes answer.
            (vec![running(7, &[(9, "a")]), b(0), down()], "join"),
            (vec![running(7, &[(9, "b"), (8, "a")]), b(0)], "heal 9 of 7"),
            (vec![running(7, &[(2, "b"), (8, "a")]), b(0)], "join"),
            (vec![leaderless(), running(7, &[(8, "a")]), b(0)], "join"),
            (
                vec![running(7, &[(8, "a")]), running(6, &[(8, "a")])],
                "wait: there are two ",
            ),
            (
                vec![leaderless(), b(0), c(0)],
                "wait: it waits for a leader of cluster 7",
            ),
            // Without a running cluster, all listed nodes must be new.
            (vec![a(0), b(0), c(0)], "promise a 1"),
            (vec![a(0), b(0), c(0), c(0)], "promise a 1"),
            (
                vec![a(0), b(0), c(0), down()],
                "wait: it waits until all listed nodes answer",
            ),
            (
                vec![a(0), b(0), c(0), heals()],
                "wait: it waits until all listed nodes answer",
            ),
            (
                vec![a(0), b(0), c(0), other()],
                "wait: it waits until all listed nodes answer",
            ),
            (
                vec![a(0), b(0), c(0), former("d", 4)],
                "wait: it waits for the cluster to which d ",
            ),
            (
                vec![a(0), b(0), b(0)],
                "wait: it waits for more nodes: 2 of 3 are there",
            ),
            (
                vec![a(0), c(0), new("d", 4, 0)],
                "wait: it waits until one of the listed addresses",
            ),
            (
                vec![a(4), b(0), c(0)],
                "wait: it waits for a, which has promised ",
            ),
            (
                vec![b(0), c(0), new("c", 4, 0)],
                "wait: two nodes have the name \"c\"",
            ),
            // Node b has the first name in sort order.
            (
                vec![b(0), c(0), new("d", 4, 2)],
                "wait: it forms a cluster when these nodes have",
            ),
            (
                vec![b(0), c(2), new("d", 4, 1)],
                "wait: it forms a cluster when these nodes have",
            ),
            (vec![b(0), c(2), new("d", 4, 2)], "form"),
        ] {
            let text = format!("{answers:?}");
            let found = decision(&own("b", 2, 3), answers);
            assert!(found.starts_with(expected), "{text}: {found}");
        }
        assert_eq!(decision(&own("b", 2, 1), vec![b(0)]), "form");
        let alone = decision(&own("b", 2, 0), vec![b(0)]);
        assert!(alone.ends_with("forms none without --expect"), "{alone}");
        let mut returned = own("b", 2, 1);
        returned.candidate.was_member = true;
        let found = decision(&returned, vec![b(0)]);
        assert!(
            found.starts_with("wait: it waits for a member of its cluster"),
            "{found}"
        );
    }

    #[test]
    fn a_new_node_withdraws_its_promise_to_join_a_peer_that_cannot_form_a_cluster_any_more() {
        let mut own = own("b", 2, 3);
        own.promise(1, "a");
        let b = || new("b", 2, 1);
        let c = || new("c", 3, 1);
        for (answers, expected) in [
            (
                vec![new("a", 1, 0), b(), c()],
                "wait: it joins the cluster that a forms",
            ),
            (
                vec![Err("refused".to_owned()), b(), c()],
                "wait: it has promised to join a, which ",
            ),
            (vec![b(), c()], "wait: it has promised to join a, which "),
            (vec![new("a", 4, 0), b(), c()], "release"),
            (vec![new("a", 1, 3), b(), c()], "release"),
            (vec![running(7, &[(1, "a")]), b(), c()], "join"),
        ] {
            let text = format!("{answers:?}");
            let found = decision(&own, answers);
            assert!(found.starts_with(expected), "{text}: {found}");
        }
    }

    /// A simulated node in the model of cluster formation.
    struct Node {
        own: Own,
        /// The cluster that the simulated node belongs to, if any.
        cluster: Option<u64>,
        is_up: bool,
        /// The nodes that the simulated node has yet to ask in this round, and the answers so far.
        asks: Vec<usize>,
        answers: Vec<(usize, Result<PeerAnswer, String>)>,
    }

    /// A model of cluster formation: five nodes with `--expect 3`. With an odd seed, DNS returns a
    /// random subset to each node. With an even seed, DNS lists all nodes, but nodes crash, and
    /// those without data lose their state.
    struct Model {
        nodes: Vec<Node>,
        random: Random,
        last_id: u64,
        has_crashes: bool,
        /// A deliberate bug: a node assumes that every other node has promised to join it.
        is_careless: bool,
    }

    const NODES: usize = 5;
    /// The number of initial simulation steps during which nodes crash or get inconsistent DNS
    /// answers.
    const ROUGH_TURNS: usize = 1000;
    const TURNS: usize = 2500;

    impl Model {
        fn new(seed: u64, is_careless: bool) -> Self {
            let node = |index| Node {
                own: own(&format!("n{index}"), index + 1, 3),
                cluster: None,
                is_up: true,
                asks: Vec::new(),
                answers: Vec::new(),
            };
            Self {
                nodes: (0..NODES as u64).map(node).collect(),
                random: Random::new(seed),
                last_id: 100,
                has_crashes: seed.is_multiple_of(2),
                is_careless,
            }
        }

        fn clusters(&self) -> BTreeSet<u64> {
            self.nodes.iter().filter_map(|node| node.cluster).collect()
        }

        /// Lets a random node crash, ask another node, or decide.
        fn turn(&mut self, is_rough: bool) {
            let index = self.random.below(NODES);
            self.last_id += 1;
            let node = &mut self.nodes[index];
            node.is_up |= !is_rough;
            let odds = if node.is_up { 100 } else { 5 };
            if is_rough && self.has_crashes && self.random.below(odds) == 0 {
                node.is_up = !node.is_up;
                node.own.release(self.last_id);
                node.asks = Vec::new();
                node.answers = Vec::new();
            }
            if !node.is_up || node.cluster.is_some() {
                return;
            }
            if let Some(other) = node.asks.pop() {
                let answer = self.ask(index, other);
                return self.nodes[index].answers.push((other, answer));
            }
            let answers = std::mem::take(&mut node.answers);
            node.asks = (0..NODES).collect();
            if is_rough && !self.has_crashes {
                node.asks.retain(|_| self.random.below(3) > 0);
            }
            match decide(&node.own, &answers) {
                Decision::Form => node.cluster = Some(self.last_id),
                Decision::Promise { id, name } => node.own.promise(id, &name),
                Decision::Release => node.own.release(self.last_id),
                Decision::Join => {
                    node.cluster = answers.iter().find_map(|(_, answer)| match answer {
                        Ok(PeerAnswer::Running(report)) => Some(report.cluster_id),
                        _ => None,
                    });
                }
                Decision::Heal(..) | Decision::Wait(_) => {}
            }
        }

        fn ask(&self, by: usize, other: usize) -> Result<PeerAnswer, String> {
            let asked = &self.nodes[other];
            if !asked.is_up {
                return Err("refused".to_owned());
            }
            if let Some(cluster) = asked.cluster {
                return running(cluster, &[]);
            }
            let mut candidate = asked.own.candidate.clone();
            if self.is_careless && by != other {
                candidate.promised_to = Some(self.nodes[by].own.candidate.id);
            }
            Ok(PeerAnswer::New(0, Some(candidate)))
        }
    }

    #[test]
    fn new_nodes_form_exactly_one_cluster_despite_restarts_and_inconsistent_dns() {
        let mut formed_early = [0, 0];
        let mut splits = 0;
        for seed in 1..=500 {
            let mut model = Model::new(seed, false);
            for turn in 0..TURNS {
                model.turn(turn < ROUGH_TURNS);
                let clusters = model.clusters();
                assert!(clusters.len() <= 1, "seed {seed}: clusters {clusters:?}");
                if turn == ROUGH_TURNS {
                    formed_early[seed as usize % 2] += clusters.len();
                }
            }
            let is_member = |node: &Node| node.cluster.is_some();
            assert!(
                model.nodes.iter().all(is_member),
                "seed {seed}: a node still waits"
            );
            // With the deliberate bug, the model must detect the second cluster that promises
            // prevent.
            let mut careless = Model::new(seed, true);
            (0..TURNS).for_each(|turn| careless.turn(turn < ROUGH_TURNS));
            splits += usize::from(careless.clusters().len() > 1);
        }
        assert!(
            formed_early.iter().all(|count| *count > 50),
            "{formed_early:?} formed early"
        );
        assert!(splits > 5, "{splits} splits without promises");
    }
}
