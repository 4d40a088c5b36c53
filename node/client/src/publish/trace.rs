//! Propagates a trace through a message's headers, in the W3C Trace Context format.

use wiber_protocol::line::check_headers;

use super::Publish;

/// The space to leave for the up to three headers that a node adds to a job: the job's name and two numbers.
const NODE_HEADER_BYTES: [usize; 3] = [270, 30, 40];

impl Publish {
    /// Continues a trace: adds the headers `traceparent` and `tracestate` with the values that `header` returns for
    /// these names.
    ///
    /// Tracing never makes a message fail. So the headers are left out if the message already has a trace, or if they
    /// would exceed the limits for headers.
    #[must_use]
    pub fn traced(mut self, header: impl Fn(&str) -> Option<String>) -> Self {
        for name in ["traceparent", "tracestate"] {
            let Some(value) = header(name).filter(|value| !value.is_empty()) else {
                break;
            };
            let added = NODE_HEADER_BYTES.map(|bytes| (format!("_{bytes}"), " ".repeat(bytes)));
            self.headers.push((name.to_owned(), value));
            if check_headers(&[&self.headers[..], &added].concat()).is_err() {
                self.headers.pop();
                break;
            }
        }
        self
    }
}
