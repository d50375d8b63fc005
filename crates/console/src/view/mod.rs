//! The building blocks of a page. Each has a template in `templates/`, which escapes its text.

pub(crate) mod blocks;
pub(crate) mod charts;
pub(crate) mod page;
pub(crate) mod table;
pub(crate) mod text;
pub(crate) mod trend;

/// How good or bad something is. It is a CSS class, and never the only sign of the state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Tone {
    #[default]
    Neutral,
    Good,
    Warning,
    Bad,
}

impl std::fmt::Display for Tone {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Neutral => "neutral",
            Self::Good => "good",
            Self::Warning => "warning",
            Self::Bad => "bad",
        })
    }
}
