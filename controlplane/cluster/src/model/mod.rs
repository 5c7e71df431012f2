//! Plain data, in reading order. Ids are types, states are enums with data, and nothing here decides.

pub mod ids;
pub mod access;
pub mod time;
pub mod resources;
pub mod lease;
pub mod fence;
pub mod node;
pub mod member;
pub mod container;
pub mod live;
pub mod job;
pub mod upkeep;
pub mod health;
pub mod after;
pub mod failback;
pub mod group;
pub mod planned_work;
pub mod template;
pub mod storage;
pub mod network;
pub mod port;
pub mod inventory;
pub mod machine;
pub mod report;
pub mod settings;
pub mod decision;
