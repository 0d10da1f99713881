//! Modules that manage packages and repositories.

pub(crate) mod apt;
mod apt_lists;
pub(crate) mod apt_repository;
pub(crate) mod dnf;
mod dpkg;
pub(crate) mod package;
pub(crate) mod pacman;
pub(crate) mod signing_keys;
pub(crate) mod yum_repository;

#[cfg(test)]
mod tests;
