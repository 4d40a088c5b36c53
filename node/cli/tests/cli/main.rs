//! Tests the `wiber` command and the client library, with real nodes.

mod backup;
mod bench;
mod clean;
mod clock;
mod cluster;
mod clusters;
mod damage;
mod export;
mod follow;
mod kubernetes;
mod library;
mod live;
mod live_groups;
mod lost_nodes;
mod member;
mod members;
mod messages;
mod money;
mod outside;
mod results;
mod retention;
mod security;
mod status;
mod terminal;
mod up_with_gateway;
mod work;
