//! Runs the commands of the pages in `docs/` as a reader would, and compares their output with the page.
//!
//! A test gets its code blocks from [`claimed`](crate::fixture::pages::claimed), and types them into a
//! [`Terminal`](terminal::Terminal). Each test has its own network, so the addresses and ports of the page work.

mod operations;
mod recipes;
mod reference;
pub mod terminal;
