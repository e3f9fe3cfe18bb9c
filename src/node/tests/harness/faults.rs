//! Network faults that the nodes' views show. No time passes in these methods.

use crate::node::tests::*;

impl Cluster {
    /// Gives a node a view in which exactly the selected nodes are up.
    pub fn show_up(&mut self, node: usize, is_up: impl Fn(usize) -> bool) {
        let mark = |view: View, other: usize| view.with_up(self.id(other), is_up(other));
        let view = (0..self.nodes.len()).fold(self.view.clone(), mark);
        self.deliver(node, Event::News(News::View(Arc::new(view))));
    }

    /// Makes each of these owners take itself for the first one, so that it coordinates its clients' writes without a doubt.
    /// Unlike the other methods, this one lets four seconds pass.
    pub fn with_rivals(mut self, nodes: &[usize]) -> Self {
        for &node in nodes {
            let view = (0..node).fold(self.view.clone(), |view, earlier| view.with_yielding(self.id(earlier), true));
            self.deliver(node, Event::News(News::View(Arc::new(view))));
        }
        let delay_us = std::mem::take(&mut self.delay_us);
        self.wait(4);
        Self { delay_us, ..self }
    }

    pub fn all_but(&self, node: usize) -> Vec<usize> {
        (0..self.nodes.len()).filter(|other| *other != node).collect()
    }

    /// Makes all other nodes unreachable, and shows that in the views of these nodes.
    pub fn cut_off(&mut self, nodes: &[usize]) {
        self.unreachable = (0..self.nodes.len()).filter(|node| !nodes.contains(node)).collect();
        nodes.iter().for_each(|node| self.show_up(*node, |other| nodes.contains(&other)));
    }

    pub fn reconnect(&mut self) {
        self.unreachable.clear();
        (0..self.nodes.len()).for_each(|node| self.show_up(node, |_| true));
    }

    /// Makes `node` see `other` as up or down, and makes `other` reachable or unreachable to match.
    pub fn set_liveness(&mut self, node: usize, other: usize, up: bool) {
        self.unreachable.retain(|unreachable| *unreachable != other);
        self.unreachable.extend((!up).then_some(other));
        self.show_up(node, |seen| up || seen != other);
    }

    /// Makes a node unreachable, and marks it as down in the views of all others.
    pub fn take_down(&mut self, node: usize) {
        self.all_but(node).into_iter().for_each(|other| self.set_liveness(other, node, false));
    }
}
