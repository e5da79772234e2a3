//! Listener and filter chain of an HTTP connection.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use super::chains::{Chain, ListenerChains};
use super::worker_listener::WorkerListener;
use crate::change_flag::Subscription;
use crate::connection::Connection;
use crate::http::connection_manager::Hcm;
use crate::xds::listener::Direction;

/// Listener and filter chain of an HTTP connection, updated after changes of the configuration.
#[derive(Debug)]
pub struct ChainBinding {
    slot: Rc<WorkerListener>,
    runtime: RefCell<Rc<ListenerChains>>,
    http: RefCell<Rc<Hcm>>,
    chain: RefCell<Rc<Chain>>,
    /// Filter chain that allowed the oldest active request, if it was replaced since.
    admitted_by: RefCell<Option<Rc<Chain>>>,
    /// Set if the rules for client certificates have changed since the handshake. Certificates are not
    /// verified again, so the connection must end.
    needs_new_handshake: Cell<bool>,
    connection: Rc<Connection>,
}

impl ChainBinding {
    #[must_use]
    pub fn new(
        slot: Rc<WorkerListener>,
        runtime: Rc<ListenerChains>,
        chain: Rc<Chain>,
        http: Rc<Hcm>,
        connection: Rc<Connection>,
    ) -> Self {
        let (runtime, http, chain) = (RefCell::new(runtime), RefCell::new(http), RefCell::new(chain));
        let (admitted_by, needs_new_handshake) = (RefCell::default(), Cell::default());
        Self { slot, runtime, http, chain, admitted_by, needs_new_handshake, connection }
    }

    /// Returns the connection manager for the next request. After a change of the listener, the connection
    /// continues with the new filter chain. If the listener was removed, the connection ends with the last
    /// one.
    ///
    /// # Errors
    ///
    /// If no filter chain can continue the connection, returns the previous connection manager, which sends
    /// the response. The new configuration may forbid what allowed this connection.
    pub fn http(&self) -> Result<Rc<Hcm>, Rc<Hcm>> {
        let current = self.slot.current();
        if self.slot.is_closed() {
            self.connection.drain();
        }
        let is_idle = self.connection.activity.idle_since().is_some();
        if is_idle {
            self.admitted_by.take();
        }
        if Rc::ptr_eq(&current, &self.runtime.borrow()) {
            return Ok(Rc::clone(&self.http.borrow()));
        }
        let successor = self.slot.successor(&self.chain.borrow(), &self.connection);
        let Some((chain, http)) = successor.and_then(|c| c.http.clone().map(|http| (c, http))) else {
            self.connection.drain();
            return Err(Rc::clone(&self.http.borrow()));
        };
        if chain.config.transport_digest != self.chain.borrow().config.transport_digest {
            self.needs_new_handshake.set(true);
        }
        let previous = self.chain.replace(chain);
        if !is_idle {
            self.admitted_by.borrow_mut().get_or_insert(previous);
        }
        *self.http.borrow_mut() = Rc::clone(&http);
        *self.runtime.borrow_mut() = current;
        Ok(http)
    }

    /// Returns whether the listener is for traffic to the workload.
    #[must_use]
    pub fn is_inbound(&self) -> bool {
        self.slot.current().active.listener.direction == Direction::Inbound
    }

    /// Subscribes to changes of the listener.
    #[must_use]
    pub fn changes(&self) -> Subscription {
        self.slot.changes()
    }

    /// Returns whether the connection can continue under the current configuration, with the rules that
    /// allowed its active requests.
    #[must_use]
    pub fn can_continue(&self) -> bool {
        let chain = || Rc::clone(&self.chain.borrow());
        let same =
            |admitted_by: &Rc<Chain>| admitted_by.config.rule_digests().eq(chain().config.rule_digests());
        self.http().is_ok()
            && !self.slot.is_closed()
            && !self.needs_new_handshake.get()
            && self.admitted_by.borrow().as_ref().is_none_or(same)
    }

    /// Closes the connection immediately.
    pub fn abort(&self) {
        self.connection.abort();
    }
}
