//! The commands of `quoratectl`, one module per kind of object. Each calls the public API and prints the reply.

pub mod account;
pub mod api_calls;
pub mod apply;
pub mod backup;
pub mod notify;
pub mod cluster;
pub mod container;
pub mod dev;
pub mod events;
pub mod group;
pub mod health;
pub mod join;
pub mod member;
pub mod network;
pub mod node;
mod plan;
pub mod service;
pub mod disk;
mod spec;
pub mod storage;
mod copies;
pub mod template;
mod upload;
pub mod status;
pub mod folder;
pub mod validate;
