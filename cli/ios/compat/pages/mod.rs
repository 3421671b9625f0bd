//! Runs the commands of the pages in `docs/` as a reader would, and compares their output with the page.
//!
//! A page marks each code block with the name of the test that checks it. The test gets its blocks from
//! [`marked_blocks`](crate::fixture::pages::marked_blocks), and types them into a [`Terminal`](terminal::Terminal).
//! Each test has its own network, so it can use the addresses and ports exactly as the page gives them.

mod operations;
mod recipes;
mod reference;
pub mod terminal;
