//! Derives each node's time spans (down, paused, leading, under a fault) from the notes in a history.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde_json::Value;

use super::record::{Kind, Row, RunRecord};

/// A time span. It is open-ended if `to_us` is `None`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Span {
    pub from_us: u64,
    pub to_us: Option<u64>,
    /// The span's label: `down`, `paused`, a fault kind or a shard number.
    pub is: String,
    pub detail: String,
    /// Id of the note that started the span.
    pub event: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Node {
    pub name: String,
    /// The spans in which the node was down or paused.
    pub status: Vec<Span>,
    /// The spans in which the node led a shard.
    pub leads: Vec<Span>,
    /// Faults injected into the node. An instantaneous fault has zero length.
    pub faults: Vec<Span>,
    /// The node's snapshot installations, labelled by shard.
    pub installed: Vec<Span>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Lanes {
    /// One lane per node, sorted by name.
    pub nodes: Vec<Node>,
    /// Faults that do not target one node.
    pub world: Vec<Span>,
}

impl Lanes {
    pub fn new(run: &RunRecord) -> Self {
        let names: BTreeSet<&str> =
            notes(run).flat_map(|row| [text(row, "node"), text(row, "peer")]).flatten().collect();
        let mut builder = LanesBuilder {
            nodes: names
                .into_iter()
                .map(|name| (name.to_owned(), Node { name: name.to_owned(), ..Node::default() }))
                .collect(),
            ..LanesBuilder::default()
        };
        for row in notes(run) {
            builder.note(row);
        }
        builder.finish()
    }
}

fn notes(run: &RunRecord) -> impl Iterator<Item = &Row> {
    run.rows.iter().filter(|row| !matches!(row.kind, Kind::Operation | Kind::Step))
}

fn text<'r>(row: &'r Row, field: &str) -> Option<&'r str> {
    row.call.get(field).and_then(Value::as_str)
}

fn number(row: &Row, field: &str) -> Option<u64> {
    row.call.get(field).and_then(Value::as_u64)
}

#[derive(Default)]
struct LanesBuilder {
    nodes: BTreeMap<String, Node>,
    world: Vec<Span>,
    /// Each shard's current leader and the index of its span.
    leaders: BTreeMap<u64, (String, usize)>,
    /// Span index of each unhealed fault, keyed by (fault, node, peer).
    open: BTreeMap<(String, String, String), usize>,
}

impl LanesBuilder {
    fn note(&mut self, row: &Row) {
        let at = row.at_us;
        let node = text(row, "node").unwrap_or_default().to_owned();
        match text(row, "note").unwrap_or_default() {
            "kill" => self.status(&node, at, Some("down"), row),
            "freeze" => self.status(&node, at, Some("paused"), row),
            "thaw" | "restart" => self.status(&node, at, None, row),
            "leader" => self.leader(&node, row),
            "installed" => {
                let shard = number(row, "shard").map_or_else(|| "?".to_owned(), |shard| shard.to_string());
                let span = Span { to_us: Some(at), ..span(row, &shard) };
                if let Some(node) = self.nodes.get_mut(&node) {
                    node.installed.push(span);
                }
            }
            "fault" => self.fault(&node, row),
            "healed" => self.healed(&node, row),
            _ => {}
        }
    }

    /// Ends the node's current status span and starts a `down` or `paused` one. `None` means that the node is up.
    fn status(&mut self, name: &str, at_us: u64, label: Option<&str>, row: &Row) {
        let Some(node) = self.nodes.get_mut(name) else { return };
        if let Some(last) = node.status.last_mut().filter(|span| span.to_us.is_none()) {
            if Some(last.is.as_str()) == label {
                return;
            }
            last.to_us = Some(at_us);
        }
        let Some(label) = label else { return };
        node.status.push(span(row, label));
        if label == "down" {
            for lead in node.leads.iter_mut().filter(|lead| lead.to_us.is_none()) {
                lead.to_us = Some(at_us);
            }
        }
    }

    fn leader(&mut self, name: &str, row: &Row) {
        let Some(shard) = number(row, "shard") else { return };
        if let Some((old, at)) = self.leaders.get(&shard)
            && let Some(lead) = self.nodes.get_mut(old).and_then(|node| node.leads.get_mut(*at))
        {
            lead.to_us.get_or_insert(row.at_us);
        }
        let Some(node) = self.nodes.get_mut(name) else { return };
        self.leaders.insert(shard, (name.to_owned(), node.leads.len()));
        node.leads.push(span(row, &shard.to_string()));
    }

    fn fault(&mut self, name: &str, row: &Row) {
        let kind = text(row, "fault").unwrap_or_default().to_owned();
        let spans = match self.nodes.get_mut(name) {
            Some(node) => &mut node.faults,
            None => &mut self.world,
        };
        let key = (kind.clone(), name.to_owned(), text(row, "peer").unwrap_or_default().to_owned());
        self.open.insert(key, spans.len());
        spans.push(span(row, &kind));
    }

    fn healed(&mut self, name: &str, row: &Row) {
        let kind = text(row, "fault").unwrap_or_default();
        let peer = text(row, "peer").unwrap_or_default();
        // A note without a node heals the fault on every node.
        let is_healed = |key: &(String, String, String)| {
            key.0 == kind && (name.is_empty() || (key.1 == name && (peer.is_empty() || key.2 == peer)))
        };
        let healed: Vec<_> = self.open.keys().filter(|key| is_healed(key)).cloned().collect();
        for key in healed {
            let Some(at) = self.open.remove(&key) else { continue };
            let spans = match self.nodes.get_mut(&key.1) {
                Some(node) => &mut node.faults,
                None => &mut self.world,
            };
            if let Some(span) = spans.get_mut(at) {
                span.to_us = Some(row.at_us);
            }
        }
    }

    /// Returns the lanes, treating every fault that was never healed as instantaneous.
    fn finish(mut self) -> Lanes {
        let faults = self.nodes.values_mut().flat_map(|node| &mut node.faults).chain(&mut self.world);
        for span in faults.filter(|span| span.to_us.is_none()) {
            span.to_us = Some(span.from_us);
        }
        Lanes { nodes: self.nodes.into_values().collect(), world: self.world }
    }
}

fn span(row: &Row, label: &str) -> Span {
    Span { from_us: row.at_us, to_us: None, is: label.to_owned(), detail: row.about.clone(), event: row.id }
}

#[cfg(test)]
mod tests {
    use kindred_check::Event;

    use super::*;

    fn lanes(notes: &[&str]) -> Lanes {
        let event = |(index, note): (usize, &&str)| {
            let line = format!(r#"{{"id":{index},"client":"world","at_us":{index},"kind":"note",{note}}}"#);
            serde_json::from_str::<Event>(&line).unwrap()
        };
        let events: Vec<_> = notes.iter().enumerate().map(event).collect();
        Lanes::new(&RunRecord::new(Default::default(), &events).unwrap())
    }

    fn as_tuples(spans: &[Span]) -> Vec<(&str, u64, Option<u64>)> {
        spans.iter().map(|span| (&*span.is, span.from_us, span.to_us)).collect()
    }

    #[test]
    fn killed_node_is_down_until_restart_and_loses_leadership() {
        let lanes = lanes(&[
            r#""note":"leader","shard":1,"node":"a","term":1"#,
            r#""note":"kill","node":"a","point":"leader""#,
            r#""note":"leader","shard":1,"node":"b","term":2"#,
            r#""note":"restart","node":"a""#,
            r#""note":"leader","shard":1,"node":"a","term":3"#,
        ]);
        assert_eq!(as_tuples(&lanes.nodes[0].status), [("down", 1, Some(3))]);
        assert_eq!(as_tuples(&lanes.nodes[0].leads), [("1", 0, Some(1)), ("1", 4, None)]);
        assert_eq!(as_tuples(&lanes.nodes[1].leads), [("1", 2, Some(4))]);
    }

    #[test]
    fn fault_lasts_until_healed_or_is_instantaneous() {
        let lanes = lanes(&[
            r#""note":"fault","fault":"partition","node":"a","peer":"b""#,
            r#""note":"fault","fault":"clock_jump","node":"b""#,
            r#""note":"fault","fault":"message_loss""#,
            r#""note":"healed","fault":"partition","node":"a","peer":"b""#,
            r#""note":"healed","fault":"message_loss""#,
        ]);
        assert_eq!(as_tuples(&lanes.nodes[0].faults), [("partition", 0, Some(3))]);
        assert_eq!(as_tuples(&lanes.nodes[1].faults), [("clock_jump", 1, Some(1))]);
        assert_eq!(as_tuples(&lanes.world), [("message_loss", 2, Some(4))]);
    }

    #[test]
    fn frozen_node_is_paused_until_thawed_or_killed() {
        let lanes = lanes(&[
            r#""note":"freeze","node":"a""#,
            r#""note":"thaw","node":"a""#,
            r#""note":"freeze","node":"a""#,
            r#""note":"kill","node":"a","point":"power_loss""#,
        ]);
        assert_eq!(
            as_tuples(&lanes.nodes[0].status),
            [("paused", 0, Some(1)), ("paused", 2, Some(3)), ("down", 3, None)]
        );
    }
}
