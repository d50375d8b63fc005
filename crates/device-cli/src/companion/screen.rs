//! Redraws a block of lines in place. A block that is taller than the terminal is appended instead.
//!
//! Write errors are ignored: a closed terminal is detected elsewhere.

use console::{Term, measure_text_width};

pub struct Screen {
    term: Term,
    /// Height of the previous block, in rows.
    drawn_rows: usize,
}

impl Screen {
    pub fn new() -> Self {
        Self { term: Term::buffered_stdout(), drawn_rows: 0 }
    }

    /// Returns how many more rows the terminal needs to show `text`, or `None` if it fits.
    pub fn missing_rows(&self, text: &str) -> Option<usize> {
        // The cursor takes one row below the block.
        (self.height(text) + 1).checked_sub(self.rows()).filter(|rows| *rows > 0)
    }

    /// Draws `text` in place of the previous block.
    pub fn draw(&mut self, text: &str) {
        if (1..self.rows()).contains(&self.drawn_rows) {
            let _ = self.term.move_cursor_up(self.drawn_rows).and_then(|()| self.term.clear_to_end_of_screen());
        }
        let _ = self.term.write_str(text).and_then(|()| self.term.flush());
        self.drawn_rows = self.height(text);
    }

    pub fn replace_last(&self, line: &str) {
        let _ = self.term.clear_last_lines(1).and_then(|()| self.term.write_line(line));
        let _ = self.term.flush();
    }

    /// Erases the block, unless part of it has scrolled out of view.
    pub fn clear(&mut self) {
        self.draw("");
    }

    fn rows(&self) -> usize {
        self.term.size().0.into()
    }

    fn height(&self, text: &str) -> usize {
        let columns = self.term.size().1.into();
        text.lines().map(|line| measure_text_width(line).max(1).div_ceil(columns)).sum()
    }
}
