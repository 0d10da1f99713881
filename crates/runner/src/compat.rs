//! The former names of public methods.

use crate::Library;

impl Library {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `user_defined`")]
    pub fn of_ones_own(self) -> Self {
        self.user_defined()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `command_name`")]
    pub fn verb(&self, name: &str) -> String {
        self.command_name(name)
    }
}
