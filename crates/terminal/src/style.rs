//! Semantic colours for terminal output. With colour disabled, text is left unchanged.

/// The meaning of a piece of text, which selects its colour.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Paint {
    /// Success: green.
    Ok,
    /// Changed, or a warning: yellow.
    Changed,
    /// Failed: red.
    Failed,
    /// Skipped: cyan.
    Skipped,
    /// A notice: bright blue.
    Notice,
}

/// Applies colours and bold type, if enabled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Style {
    /// Whether colour is enabled.
    pub colour: bool,
}

impl Style {
    /// Formats a heading: bold, in the terminal's default colour.
    pub fn strong(self, text: &str) -> String {
        if self.colour { format!("\u{1b}[1m{text}\u{1b}[0m") } else { text.to_owned() }
    }

    /// Returns `text` in the colour of `paint`.
    pub fn paint(self, paint: Paint, text: &str) -> String {
        if !self.colour {
            return text.to_owned();
        }
        let code = match paint {
            Paint::Ok => 32,
            Paint::Changed => 33,
            Paint::Failed => 31,
            Paint::Skipped => 36,
            Paint::Notice => 94,
        };
        format!("\u{1b}[{code}m{text}\u{1b}[0m")
    }
}
