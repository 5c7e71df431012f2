//! Tests of the conversion between messages and the model: stored data, requests, and replies.

mod samples;

mod access;
mod backups;
mod notifications;
mod updates;
mod volumes;
mod capacity;
mod defaults;
mod images;
mod live;
mod networks;
mod drains_and_groups;
mod privileges;
mod requests;
mod services;
mod catalogue_and_folders;
mod disks;
mod wire;
