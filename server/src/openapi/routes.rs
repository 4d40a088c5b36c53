//! A router that takes a handler only together with its description.

use axum::{
    Router,
    handler::Handler,
    http::Method,
    routing::{MethodFilter, on},
};
use schemars::JsonSchema;

use super::{Describe, Operation};

/// A section of the reference. OpenAPI calls it a tag.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Section {
    Messages,
    Topics,
    Groups,
    Sockets,
    Cluster,
    Functions,
    Gateway,
    Login,
    Older,
    Dashboard,
}

impl Section {
    pub(super) const ALL: [Self; 10] = [
        Self::Messages,
        Self::Topics,
        Self::Groups,
        Self::Sockets,
        Self::Cluster,
        Self::Functions,
        Self::Gateway,
        Self::Login,
        Self::Older,
        Self::Dashboard,
    ];

    pub(super) fn title(self) -> &'static str {
        match self {
            Self::Messages => "Messages",
            Self::Topics => "Topics",
            Self::Groups => "Consumer groups",
            Self::Sockets => "WebSockets",
            Self::Cluster => "Cluster",
            Self::Functions => "Server functions",
            Self::Gateway => "Gateway",
            Self::Login => "Login",
            Self::Older => "Older forms",
            Self::Dashboard => "Dashboard",
        }
    }
}

/// A method on a path, and the facts about it that the handler's types do not tell.
#[derive(Clone)]
pub(crate) struct Route {
    pub(super) method: Method,
    pub(super) path: String,
    /// The name of the function in generated clients.
    pub(super) id: String,
    pub(super) section: Section,
    pub(super) summary: &'static str,
    pub(super) details: &'static str,
    pub(super) errors: &'static [u16],
    /// The functions that describe the parameters, the body and the answer.
    pub(super) parts: Vec<fn(&mut Operation<'_>)>,
}

impl Route {
    pub(crate) fn get(path: &str, id: &str) -> Self {
        Self {
            method: Method::GET,
            path: path.to_owned(),
            id: id.to_owned(),
            section: Section::Gateway,
            summary: "",
            details: "",
            errors: &[],
            parts: Vec::new(),
        }
    }

    pub(crate) fn post(path: &str, id: &str) -> Self {
        Self {
            method: Method::POST,
            ..Self::get(path, id)
        }
    }

    pub(crate) fn put(path: &str, id: &str) -> Self {
        Self {
            method: Method::PUT,
            ..Self::get(path, id)
        }
    }

    pub(crate) fn patch(path: &str, id: &str) -> Self {
        Self {
            method: Method::PATCH,
            ..Self::get(path, id)
        }
    }

    pub(crate) fn delete(path: &str, id: &str) -> Self {
        Self {
            method: Method::DELETE,
            ..Self::get(path, id)
        }
    }

    pub(crate) fn summary(self, section: Section, summary: &'static str) -> Self {
        Self {
            section,
            summary,
            ..self
        }
    }

    pub(crate) fn details(self, details: &'static str) -> Self {
        Self { details, ..self }
    }

    /// Names the error statuses of the handler itself. Those of extractors and middlewares are added automatically.
    pub(crate) fn errors(self, errors: &'static [u16]) -> Self {
        Self { errors, ..self }
    }

    /// Describes a WebSocket that sends frames of type `T`.
    pub(crate) fn frames<T: JsonSchema>(self) -> Self {
        self.with(|operation| {
            let schema = operation.schema::<T>();
            operation.frames(&schema);
        })
    }

    /// Adds a part of the description that the handler's signature does not show.
    pub(crate) fn with(mut self, part: fn(&mut Operation<'_>)) -> Self {
        self.parts.push(part);
        self
    }
}

/// Routes with their descriptions. `S` is the state that the handlers need.
pub(crate) struct Routes<S> {
    pub(super) router: Router<S>,
    pub(super) described: Vec<Route>,
}

impl<S: Clone + Send + Sync + 'static> Routes<S> {
    pub(crate) fn new() -> Self {
        Self {
            router: Router::new(),
            described: Vec::new(),
        }
    }

    pub(crate) fn add<H: Handler<T, S> + Signature<A>, T: 'static, A>(
        mut self,
        handler: H,
        route: Route,
    ) -> Self {
        let method = MethodFilter::try_from(route.method.clone()).expect("routes have standard methods");
        self.router = self.router.route(&route.path, on(method, handler));
        self.described.push(route.with(H::describe));
        self
    }

    pub(crate) fn merge(mut self, other: Self) -> Self {
        self.router = self.router.merge(other.router);
        self.described.extend(other.described);
        self
    }

    pub(crate) fn with_state<Next>(self, state: S) -> Routes<Next> {
        Routes {
            router: self.router.with_state(state),
            described: self.described,
        }
    }
}

/// An async function whose arguments and result can all be described.
pub(crate) trait Signature<Arguments> {
    fn describe(operation: &mut Operation<'_>);
}

macro_rules! signature {
    ($($argument:ident),*) => {
        impl<H, R, $($argument: Describe),*> Signature<($($argument,)*)> for H
        where
            H: FnOnce($($argument),*) -> R,
            R: Future<Output: Describe>,
        {
            fn describe(operation: &mut Operation<'_>) {
                $($argument::describe(operation);)*
                <R::Output as Describe>::describe(operation);
            }
        }
    };
}

signature!();
signature!(A);
signature!(A, B);
signature!(A, B, C);
signature!(A, B, C, D);
signature!(A, B, C, D, E);
