//! The sockets for time probes, and the port on which programs read this machine's clock.

mod line_form;
mod udp;

pub(crate) use self::{line_form::serve as serve_line_form, udp::UdpProbes};
