//! The groups of pairings that one fault can affect.

use std::collections::BTreeMap;

use crate::diagnosis::Cause;
use crate::recorder::{OTHER, UNKNOWN};
use crate::snapshot::{Cohort, Segment};

/// In the order in which they give a group its cause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Dimension {
    Policy,
    Version,
    ApproverVersion,
    Region,
    HomeRegion,
    Platform,
    ApproverPlatform,
    /// Set only in a rollout's candidate.
    Candidate,
}

impl Dimension {
    pub(crate) const ALL: [Self; 8] = [
        Self::Policy,
        Self::Version,
        Self::ApproverVersion,
        Self::Region,
        Self::HomeRegion,
        Self::Platform,
        Self::ApproverPlatform,
        Self::Candidate,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Policy | Self::Candidate => "policy_version",
            Self::Version => "app_version",
            Self::ApproverVersion => "approver_app_version",
            Self::Region => "region",
            Self::HomeRegion => "home_region",
            Self::Platform => "platform",
            Self::ApproverPlatform => "approver_platform",
        }
    }
}

/// Stands for a name in one snapshot's [`Names`].
pub(crate) type Name = u32;

/// Selects pairings. `None` matches any value, so the default is the whole service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Group([Option<Name>; Dimension::ALL.len()]);

impl Group {
    pub(crate) fn new(value: impl FnMut(Dimension) -> Option<Name>) -> Self {
        Self(Dimension::ALL.map(value))
    }

    pub(crate) fn get(&self, dimension: Dimension) -> Option<Name> {
        self.0[dimension as usize]
    }

    /// Keeps only these dimensions.
    pub(crate) fn project(&self, dimensions: &[Dimension]) -> Self {
        Self::new(|dimension| self.get(dimension).filter(|_| dimensions.contains(&dimension)))
    }

    /// The number of dimensions that have a value.
    pub(crate) fn rank(&self) -> usize {
        self.0.iter().flatten().count()
    }

    /// Whether every pairing in `inner` is also in this group.
    pub(crate) fn contains(&self, inner: &Self) -> bool {
        self.0.iter().zip(&inner.0).all(|(outer, inner)| outer.is_none() || outer == inner)
    }

    /// The dimension that gives the group its cause. `None` for the whole service.
    pub(crate) fn dimension(&self) -> Option<Dimension> {
        Dimension::ALL.into_iter().find(|dimension| self.get(*dimension).is_some())
    }

    /// The cause that a fault in this group has, and the device that has it, if one does.
    pub(crate) fn cause(&self) -> (Cause, &'static str) {
        match self.dimension() {
            Some(Dimension::Policy | Dimension::Candidate) => (Cause::Rollout, ""),
            Some(Dimension::Version) => (Cause::AppVersion, super::COMPANION),
            Some(Dimension::ApproverVersion) => (Cause::AppVersion, super::APPROVER),
            Some(Dimension::Region | Dimension::HomeRegion) => (Cause::Region, ""),
            Some(Dimension::Platform) => (Cause::Platform, super::COMPANION),
            Some(Dimension::ApproverPlatform) => (Cause::Platform, super::APPROVER),
            None => (Cause::Server, ""),
        }
    }

    /// Whether the group is a mix of platforms or versions, which cannot be named as a cause.
    pub(crate) fn is_placeholder(&self) -> bool {
        self.0.iter().flatten().any(|name| (*name as usize) < PLACEHOLDERS.len())
    }
}

/// They have the lowest numbers, in this order.
const PLACEHOLDERS: [&str; 3] = [OTHER, UNKNOWN, ""];
const CANDIDATE: &str = "candidate";

/// Numbers the texts of a snapshot. Those that differ only in ASCII case or surrounding space are one name.
pub(crate) struct Names {
    numbers: BTreeMap<String, Name>,
    spellings: Vec<String>,
}

impl Names {
    pub(crate) const OTHER: Name = 0;
    /// A name that the snapshot does not have.
    pub(crate) const UNLISTED: Name = Name::MAX;

    pub(crate) fn new<'a>(segments: impl Iterator<Item = &'a Segment>) -> Self {
        let mut texts = std::collections::BTreeSet::from([CANDIDATE]);
        let mut policies = Vec::new();
        for it in segments {
            let labels = [&it.platform, &it.app_version, &it.approver_platform, &it.approver_app_version];
            let reasons = it.failures.iter().chain(&it.declined).chain(&it.unfinished).map(|count| &count.reason);
            texts.extend(labels.into_iter().chain([&it.region, &it.home_region]).chain(reasons).map(|it| it.trim()));
            policies.push(it.policy_version.to_string());
        }
        texts.extend(policies.iter().map(String::as_str));
        let mut names = Self { numbers: BTreeMap::new(), spellings: Vec::new() };
        for text in PLACEHOLDERS.into_iter().chain(texts.into_iter().rev()) {
            names.numbers.entry(text.to_ascii_lowercase()).or_insert_with(|| {
                names.spellings.push(text.to_owned());
                (names.spellings.len() - 1) as Name
            });
        }
        names
    }

    pub(crate) fn number(&self, text: &str) -> Name {
        self.numbers.get(&text.trim().to_ascii_lowercase()).copied().unwrap_or(Self::UNLISTED)
    }

    pub(crate) fn text(&self, name: Name) -> &str {
        self.spellings.get(name as usize).map_or("", String::as_str)
    }

    /// The dimension that gives the group its cause, and the group's value in it.
    pub(crate) fn label(&self, group: &Group) -> (&'static str, &str) {
        let labelled = group.dimension().and_then(|it| Some((it.name(), self.text(group.get(it)?))));
        labelled.unwrap_or(("all", ""))
    }

    /// The group of exactly this segment's pairings.
    pub(crate) fn key(&self, segment: &Segment) -> Group {
        let known = |text: &str| (!text.is_empty()).then(|| self.number(text));
        Group::new(|dimension| match dimension {
            Dimension::Policy => Some(self.number(&segment.policy_version.to_string())),
            Dimension::Version => Some(self.number(&segment.app_version)),
            Dimension::ApproverVersion => known(&segment.approver_app_version),
            Dimension::Region => Some(self.number(&segment.region)),
            Dimension::HomeRegion => known(&segment.home_region),
            Dimension::Platform => Some(self.number(&segment.platform)),
            Dimension::ApproverPlatform => known(&segment.approver_platform),
            Dimension::Candidate => (segment.cohort == Cohort::Candidate).then(|| self.number(CANDIDATE)),
        })
    }
}
