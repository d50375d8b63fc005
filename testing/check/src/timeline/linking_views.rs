//! The linking state that each node's process held at each point of a history.

use std::collections::BTreeMap;

use crate::history::{LinkingState, Note};
use crate::timeline::{Op, Position, Timeline};

/// A state that one process held, from its note to the node's next note or the end of the process.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LinkingView<'a> {
    pub(crate) node: &'a str,
    /// Orders the views of all nodes.
    pub(crate) revision: u64,
    pub(crate) state: &'a LinkingState,
    pub(crate) from: Position,
    pub(crate) from_us: u64,
    /// Where the process ended; `Position::MAX` if it did not. It tells the processes of a node apart.
    pub(crate) process_end: Position,
}

/// A ticket that a node issued in reply to the first Open call of its device key. A retry may get a stored reply.
pub(crate) struct FirstOpen<'t> {
    pub(crate) op: &'t Op<'t>,
    pub(crate) ticket: &'t str,
    pub(crate) policy_version: u64,
    /// The issuing process's view when the call began, if the history shows one.
    pub(crate) view: Option<LinkingView<'t>>,
}

/// All views, in history order.
pub(crate) fn linking_views<'a>(timeline: &Timeline<'a>) -> Vec<LinkingView<'a>> {
    let mut views: Vec<LinkingView<'a>> = Vec::new();
    for &(from_us, from, note) in &timeline.notes {
        match note {
            Note::Linking { node, revision, state } => {
                views.push(LinkingView { node, revision: *revision, state, from, from_us, process_end: Position::MAX });
            }
            Note::Kill { node, .. } | Note::Restart { node } => {
                for view in views.iter_mut().filter(|view| view.node == node.as_str()) {
                    view.process_end = view.process_end.min(from);
                }
            }
            _ => {}
        }
    }
    views
}

pub(crate) fn first_opens<'t>(timeline: &'t Timeline<'t>, views: &[LinkingView<'t>]) -> Vec<FirstOpen<'t>> {
    let mut first: BTreeMap<&str, &Op<'_>> = BTreeMap::new();
    for op in &timeline.operations {
        if let Some(device_key) = op.op.opening_key() {
            first.entry(device_key).or_insert(op);
        }
    }
    let issued = |op: &'t Op<'t>| {
        let answer = op.answer()?;
        let done = op.done?;
        let of_node = |view: &&LinkingView<'_>| Some(view.node) == answer.node.as_deref() && view.from < op.call;
        let view = views.iter().rfind(of_node).filter(|view| done < view.process_end).copied();
        Some(FirstOpen { op, ticket: answer.ticket.as_deref()?, policy_version: answer.policy_version?, view })
    };
    first.into_values().filter_map(issued).collect()
}
