//! Upgrades from every released version: its cluster is replaced program by program while containers run, its clients work
//! with today's members, and today's programs open its data.
//!
//! `QUORATE_RELEASED` names a folder with one folder for each version: `programs.tar.zst`, `data.tar.zst` with what
//! three members and their nodes had on disk when their power was cut, and `answers/` with what the version said of it.
//! A new release is tested once `tests/releases/list.txt` names it.

mod clients;
mod compare;
mod data;
mod encrypted;
mod manifests;
mod rolling;
mod systems;

use tests::processes::releases::{Release, each, last, unpack};
