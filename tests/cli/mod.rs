//! The command line: input validation, rendering, everyday commands and the shipped examples.

mod bad_input;
mod everyday_commands;
mod examples;
mod preflight;
mod render;
mod run_journal;
