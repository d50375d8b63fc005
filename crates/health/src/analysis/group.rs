//! The groups of users that one fault can affect.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::diagnosis::Cause;
use crate::steps::labels::{self, APP_LABEL_PREFIX, APPROVER_PREFIX, OTHER, UNKNOWN};
use crate::steps::{Labels, UserGroup};

/// In the order in which they give a group its cause. The apps' most common labels follow.
const DIMENSIONS: [&str; 22] = [
    labels::POLICY_VERSION,
    labels::APP_VERSION,
    labels::APPROVER_APP_VERSION,
    labels::REGION,
    labels::HOME_REGION,
    labels::PLATFORM,
    labels::APPROVER_PLATFORM,
    labels::COHORT,
    labels::GATEWAY,
    "approver_gateway",
    labels::NODE_RELEASE,
    "approver_node_release",
    "browser",
    "os",
    "approver_os",
    "approver_browser",
    "browser_version",
    "os_version",
    "approver_os_version",
    "approver_browser_version",
    labels::NODE,
    "approver_node",
];
const DIMENSIONS_MAX: usize = 32;

/// Stands for a dimension in one snapshot's [`Names`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Dimension(pub usize);

pub(crate) const POLICY: Dimension = Dimension(0);
pub(crate) const VERSION: Dimension = Dimension(1);
pub(crate) const APPROVER_VERSION: Dimension = Dimension(2);
pub(crate) const REGION: Dimension = Dimension(3);
pub(crate) const HOME_REGION: Dimension = Dimension(4);
pub(crate) const PLATFORM: Dimension = Dimension(5);
pub(crate) const APPROVER_PLATFORM: Dimension = Dimension(6);
/// Set only in a rollout's candidate.
pub(crate) const CANDIDATE: Dimension = Dimension(7);
pub(crate) const OS: Dimension = Dimension(13);

impl Dimension {
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        (0..DIMENSIONS_MAX).map(Self)
    }

    /// Whether a user can lack this dimension even if everything about them is known.
    pub(crate) fn is_optional(self) -> bool {
        self == CANDIDATE || self.0 >= DIMENSIONS.len()
    }

    /// See [`labels::is_detail`].
    pub(crate) fn is_detail(self) -> bool {
        self.0 > CANDIDATE.0
    }
}

/// The cause of a fault whose group has this dimension, and the device that has the fault, if one does.
pub(crate) fn cause_of(dimension: &str) -> (Cause, &'static str) {
    let device = if dimension.starts_with(APPROVER_PREFIX) { super::APPROVER } else { super::COMPANION };
    match dimension.trim_start_matches(APPROVER_PREFIX) {
        labels::POLICY_VERSION | labels::COHORT => (Cause::Rollout, ""),
        labels::APP_VERSION | labels::SIGNED_OUT_APP_VERSION => (Cause::AppVersion, device),
        labels::REGION | labels::HOME_REGION => (Cause::Region, ""),
        labels::PLATFORM | labels::SIGNED_OUT_PLATFORM | "os" | "os_version" | "browser" | "browser_version" => {
            (Cause::Platform, device)
        }
        _ => (Cause::Server, ""),
    }
}

/// Stands for a value in one snapshot's [`Names`].
pub(crate) type Name = u16;
const ANY: Name = 0;

/// Selects users. A dimension without a value matches any, so the default is the whole service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Group([Name; DIMENSIONS_MAX]);

impl Group {
    pub(crate) fn new(mut value: impl FnMut(Dimension) -> Option<Name>) -> Self {
        Self(std::array::from_fn(|index| value(Dimension(index)).unwrap_or(ANY)))
    }

    pub(crate) fn get(&self, dimension: Dimension) -> Option<Name> {
        Some(self.0[dimension.0]).filter(|name| *name != ANY)
    }

    /// Keeps only these dimensions.
    pub(crate) fn project(&self, dimensions: &[Dimension]) -> Self {
        let mut projected = Self::default();
        dimensions.iter().for_each(|dimension| projected.0[dimension.0] = self.0[dimension.0]);
        projected
    }

    pub(crate) fn without_details(mut self) -> Self {
        self.0[CANDIDATE.0 + 1..].fill(ANY);
        self
    }

    pub(crate) fn has_details(&self) -> bool {
        *self != self.without_details()
    }

    /// The dimensions that have a value.
    pub(crate) fn dimensions(&self) -> impl Iterator<Item = Dimension> {
        Dimension::all().filter(|dimension| self.get(*dimension).is_some())
    }

    pub(crate) fn rank(&self) -> usize {
        self.dimensions().count()
    }

    /// Whether every user in `inner` is also in this group.
    pub(crate) fn contains(&self, inner: &Self) -> bool {
        self.0.iter().zip(&inner.0).all(|(outer, inner)| *outer == ANY || outer == inner)
    }

    /// The dimension that gives the group its cause. `None` for the whole service.
    pub(crate) fn dimension(&self) -> Option<Dimension> {
        self.dimensions().next()
    }

    /// See [`cause_of`].
    pub(crate) fn cause(&self) -> (Cause, &'static str) {
        cause_of(self.dimension().and_then(|dimension| DIMENSIONS.get(dimension.0)).unwrap_or(&""))
    }

    /// Whether the group is a mix of platforms or versions, which cannot be named as a cause.
    pub(crate) fn is_placeholder(&self) -> bool {
        self.0.iter().any(|name| [Names::OTHER, Names::UNKNOWN].contains(name))
    }
}

/// Numbers the labels of a snapshot. Values that differ only in ASCII case or surrounding space are one name.
pub(crate) struct Names {
    dimensions: Vec<String>,
    /// By every spelling that the snapshot has, and by its lower case.
    numbers: BTreeMap<String, Name>,
    spellings: Vec<String>,
}

impl Names {
    pub(crate) const OTHER: Name = 1;
    pub(crate) const UNKNOWN: Name = 2;
    /// A name that the snapshot does not have.
    pub(crate) const UNLISTED: Name = Name::MAX;

    pub(crate) fn new(groups: &[UserGroup]) -> Self {
        let mut values = std::collections::BTreeSet::new();
        let mut own = BTreeMap::<&str, usize>::new();
        for (dimension, value) in groups.iter().flat_map(|group| group.labels.iter()) {
            values.insert(value);
            if dimension.trim_start_matches(APPROVER_PREFIX).starts_with(APP_LABEL_PREFIX) {
                *own.entry(dimension).or_default() += 1;
            }
        }
        let mut own = Vec::from_iter(own);
        own.sort_by_key(|(dimension, count)| (Reverse(*count), dimension.len()));
        let dimensions = DIMENSIONS.into_iter().chain(own.into_iter().map(|(dimension, _)| dimension));
        let dimensions = dimensions.take(DIMENSIONS_MAX).map(str::to_owned).collect();
        let mut names = Self { dimensions, numbers: BTreeMap::new(), spellings: Vec::new() };
        for text in ["", OTHER, UNKNOWN].into_iter().chain(values.into_iter().rev()).take(Self::UNLISTED.into()) {
            let number = *names.numbers.entry(text.to_ascii_lowercase()).or_insert_with(|| {
                names.spellings.push(text.to_owned());
                (names.spellings.len() - 1) as Name
            });
            names.numbers.insert(text.to_owned(), number);
        }
        names
    }

    pub(crate) fn number(&self, text: &str) -> Name {
        let number = self.numbers.get(text).or_else(|| self.numbers.get(&text.trim().to_ascii_lowercase()));
        number.copied().unwrap_or(Self::UNLISTED)
    }

    pub(crate) fn text(&self, name: Name) -> &str {
        self.spellings.get(usize::from(name)).map_or("", String::as_str)
    }

    /// The dimension that gives the group its cause, and the group's value in it.
    pub(crate) fn label(&self, group: &Group) -> (&str, &str) {
        self.pairs(*group).next().unwrap_or((super::ALL, ""))
    }

    pub(crate) fn labels(&self, group: &Group) -> Labels {
        self.pairs(*group).collect()
    }

    fn pairs(&self, group: Group) -> impl Iterator<Item = (&str, &str)> {
        let pairs = self.dimensions.iter().zip(group.0).filter(|(_, name)| *name != ANY);
        pairs.map(|(dimension, name)| (dimension.as_str(), self.text(name)))
    }

    /// The group of the users who have these labels.
    pub(crate) fn key(&self, labels: &Labels) -> Group {
        let mut key = Group::default();
        for (dimension, value) in labels.iter().filter(|label| *label != (labels::COHORT, labels::CONTROL)) {
            if let Some(index) = self.dimensions.iter().position(|known| known == dimension) {
                key.0[index] = self.number(value);
            }
        }
        key
    }
}
