//! A router that requires a role for every handler, and stores the description of each route.

use axum::{
    Router,
    handler::Handler,
    routing::{MethodFilter, on},
};
use schemars::JsonSchema;
use wiber_api::role::UserRole;

use super::{Describe, Operation, Section, operation::Route};

/// Routes with their descriptions. `S` is the state that the handlers need.
///
/// `for_look`, `for_publish` and `for_operate` add a route such as `GET /api/topics`, and allow it for that role and
/// all higher roles. Later calls in the chain, such as `summary`, describe the most recently added route.
pub(crate) struct Routes<S> {
    pub(super) router: Router<S>,
    pub(super) described: Vec<Route>,
    /// The section of the next route.
    section: Section,
}

impl<S: Clone + Send + Sync + 'static> Routes<S> {
    pub(crate) fn new(section: Section) -> Self {
        Self {
            router: Router::new(),
            described: Vec::new(),
            section,
        }
    }

    /// Puts the following routes into another section.
    pub(crate) fn section(self, section: Section) -> Self {
        Self { section, ..self }
    }

    /// Adds a route that shows no content of a message and changes nothing.
    pub(crate) fn for_look<T: 'static, A>(self, request: &str, handler: impl Endpoint<T, A, S>) -> Self {
        self.add(UserRole::Look, request, handler)
    }

    /// Adds a route that publishes, reads or acknowledges messages.
    pub(crate) fn for_publish<T: 'static, A>(self, request: &str, handler: impl Endpoint<T, A, S>) -> Self {
        self.add(UserRole::Publish, request, handler)
    }

    /// Adds a route that controls nodes, topics or groups.
    pub(crate) fn for_operate<T: 'static, A>(self, request: &str, handler: impl Endpoint<T, A, S>) -> Self {
        self.add(UserRole::Operate, request, handler)
    }

    fn add<H: Endpoint<T, A, S>, T: 'static, A>(self, role: UserRole, request: &str, handler: H) -> Self {
        let mut routes = self.declare(role, request).with_description_part(H::describe);
        let Route { method, path, .. } = routes.last().clone();
        let method = MethodFilter::try_from(method).expect("routes have standard methods");
        routes.router = routes.router.route(&path, on(method, handler));
        routes
    }

    /// Adds a route without a handler, because Leptos or the access check serves it.
    pub(super) fn declare(mut self, role: UserRole, request: &str) -> Self {
        let (method, path) = request.split_once(' ').expect("a method and a path");
        self.described.push(Route {
            method: method.parse().expect("routes have standard methods"),
            path: path.to_owned(),
            role,
            rest: None,
            function: None,
            id: String::new(),
            tag: self.section.tag(),
            section: self.section,
            usual: None,
            summary: "",
            details: "",
            errors: &[],
            parts: Vec::new(),
        });
        self
    }

    fn last(&mut self) -> &mut Route {
        self.described
            .last_mut()
            .expect("a description follows its route")
    }

    /// Sets the route's operation id and summary. A route about messages, topics, queues, groups or the cluster also
    /// gets a server function named `id`.
    pub(crate) fn summary(mut self, id: &str, summary: &'static str) -> Self {
        use Section::{Cluster, Groups, Messages, Queues, Topics};
        let has_function = matches!(self.section, Messages | Topics | Queues | Groups | Cluster);
        (self.last().id, self.last().summary) = (id.to_owned(), summary);
        self.function(has_function.then_some(id))
    }

    /// Renames the route's server function. With `None`, the route gets no server function.
    pub(crate) fn function(mut self, name: Option<&str>) -> Self {
        self.last().function = name.map(str::to_owned);
        self
    }

    /// Lists only this route in another section of the API reference. Does not change its OpenAPI tag or its server
    /// function.
    pub(crate) fn listed_under(mut self, section: Section) -> Self {
        self.last().section = section;
        self
    }

    /// Lists this route in the API reference's section "Other ways". `usual` is the request that the reference
    /// recommends instead.
    pub(crate) fn other_way_of(mut self, usual: &'static str) -> Self {
        self.last().usual = Some(usual);
        self.listed_under(Section::Other)
    }

    pub(crate) fn details(mut self, details: &'static str) -> Self {
        self.last().details = details;
        self
    }

    /// Sets the error statuses that the handler itself can return. The statuses of extractors and middlewares are added
    /// automatically.
    pub(crate) fn errors(mut self, errors: &'static [u16]) -> Self {
        self.last().errors = errors;
        self
    }

    /// Describes a WebSocket that sends frames of type `T`.
    pub(crate) fn frames<T: JsonSchema>(self) -> Self {
        self.with_description_part(|operation| {
            let schema = operation.schema::<T>();
            operation.set_frame_schema(&schema);
        })
    }

    /// Adds a part of the description that the handler's signature does not show.
    pub(crate) fn with_description_part(mut self, part: fn(&mut Operation<'_>)) -> Self {
        self.last().parts.push(part);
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
            section: self.section,
        }
    }
}

/// A route handler for which an OpenAPI description can be generated.
pub(crate) trait Endpoint<T, A, S>: Handler<T, S> + Signature<A> {}

impl<H: Handler<T, S> + Signature<A>, T, A, S> Endpoint<T, A, S> for H {}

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
signature!(A, B, C, D, E, F);
