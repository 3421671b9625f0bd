//! Checks a history by the clients' observations alone, without revisions: divides it into independent components,
//! finds an order for each component, and merges the orders. A *component* is a set of keys with all operations on
//! them.

use super::{
    Layer,
    component::{self, Component},
    search::{self, Search, SearchResult},
    zones,
};
use crate::history::History;

/// Which algorithms (*layers* of the checker) may be used to order the operations of a component.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Method {
    /// The fast algorithm in [`zones`] if it applies to the component, otherwise the general search.
    Any,
    Zones,
    Search,
}

/// The reason why no order was found.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum OrderError {
    /// No order exists. The zones layer lists operations that contradict each other. The search lists one operation: no
    /// order explains the history up to the point at which that operation returned.
    Illegal(Vec<usize>, Layer),
    /// The check was inconclusive.
    Undecided(String),
}

/// Finds an order of operations that explains the observations. Also returns whether a search was needed.
/// `budget` limits the steps of the search in each component.
pub fn order(history: &History, method: Method, budget: u64) -> Result<(Vec<usize>, bool), OrderError> {
    let mut components = component::split_into_components(history).map_err(OrderError::Undecided)?;
    let mut used_search = false;
    let mut undecided = None;
    let mut orders = Vec::with_capacity(components.len());
    for component in &mut components {
        match order_component(component, method, budget, &mut used_search) {
            Ok(order) => orders.push(order),
            Err(OrderError::Undecided(reason)) => undecided = Some(reason),
            Err(illegal) => return Err(illegal),
        }
    }
    match undecided {
        Some(reason) => Err(OrderError::Undecided(reason)),
        None => Ok((merge_orders(history, orders), used_search)),
    }
}

fn order_component(
    component: &mut Component<'_>,
    method: Method,
    budget: u64,
    used_search: &mut bool,
) -> Result<Vec<usize>, OrderError> {
    if method != Method::Search
        && let Some(result) = zones::order(component)
    {
        return result.map_err(|operations| OrderError::Illegal(operations, Layer::Zones));
    }
    if method == Method::Zones {
        return Err(OrderError::Undecided(
            "the zones layer needs reads and writes of one key, with unique values".into(),
        ));
    }
    *used_search = true;
    match Search::run(component, budget.min(search::STEPS_MAX)) {
        SearchResult::Order(order) => Ok(order),
        SearchResult::NoOrder(id) => Err(OrderError::Illegal(vec![id], Layer::Search)),
        SearchResult::OverBudget => {
            Err(OrderError::Undecided(format!("a search through {} operations grew too large", component.ops.len())))
        }
    }
}

/// Merges the orders of the components. Each operation takes effect as soon as it has begun and its predecessors in its
/// component have taken effect. This linearization point is before the operation's end, because in a component's order,
/// no predecessor of an operation begins after that operation has ended.
fn merge_orders(history: &History, mut orders: Vec<Vec<usize>>) -> Vec<usize> {
    if orders.len() == 1 {
        return orders.remove(0);
    }
    let operations = history.operations();
    let mut all = Vec::with_capacity(operations.len());
    for order in orders {
        let mut point = 0;
        all.extend(order.into_iter().map(|id| {
            point = point.max(operations[id].earliest());
            (point, id)
        }));
    }
    // The sort is stable, so each component keeps its order.
    all.sort_by_key(|(point, _)| *point);
    all.into_iter().map(|(_, id)| id).collect()
}
