//! A replicated bank. Each process is a member, and takes orders from its input.

use iosdb_embed::{Config, Context, Member, StateMachine};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, env, error::Error, io};

/// The balances. Every account begins with 100.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Bank(BTreeMap<u64, u64>);

#[derive(Serialize, Deserialize)]
pub enum Order {
    Transfer { from: u64, to: u64, amount: u64 },
}

impl StateMachine for Bank {
    const NAME: &str = "bank";
    type Command = Order;
    type Reply = Result<u64, String>;
    type Query = u64;
    type QueryReply = u64;

    fn apply(&mut self, Order::Transfer { from, to, amount }: Order, _: &Context) -> Self::Reply {
        let rest = self.query(from).checked_sub(amount).ok_or("too poor")?;
        self.0.insert(from, rest);
        self.0.insert(to, self.query(to) + amount);
        Ok(self.query(from))
    }

    fn query(&self, account: u64) -> u64 {
        self.0.get(&account).copied().unwrap_or(100)
    }
}

pub fn main() -> Result<(), Box<dyn Error>> {
    let id = env::args().nth(1).ok_or("usage: bank ID START")?.parse()?;
    let start = env::args().nth(2).unwrap_or_default().parse()?;
    let bank = Member::<Bank>::start(&Config::load("ios.toml")?, id, format!("n{id}"), start)?;
    for line in io::stdin().lines() {
        let numbers: Result<Vec<u64>, _> = line?.split_whitespace().map(str::parse).collect();
        let reply = match numbers.as_deref() {
            Ok(&[from, to, amount]) => bank.propose(Order::Transfer { from, to, amount }),
            Ok(&[account]) => bank.query(account).map(Ok),
            _ => Ok(Err("type FROM TO AMOUNT, or ACCOUNT".into())),
        };
        match reply.unwrap_or_else(|error| Err(error.to_string())) {
            Ok(balance) => println!("balance {balance}"),
            Err(message) => println!("{message}"),
        }
    }
    Ok(bank.wait()?)
}

#[cfg(test)]
mod simulation;
