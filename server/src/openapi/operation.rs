//! Builds the description of one route from the types of its handler.

use axum::{
    Extension, Json,
    extract::State,
    http::{HeaderMap, Method},
    response::{Html, Response},
};
use schemars::{JsonSchema, SchemaGenerator};
use serde_json::{Value, json};
use wiber_api::role::UserRole;

use super::{Section, schemas};
use crate::request::{ApiError, ErrorKind, FromParams, PathOf, QueryOf};

/// The errors that any request can get, from the access check and from the limit of connections.
const COMMON_ERRORS: [u16; 3] = [401, 403, 503];

/// A type that a handler takes or returns, and that can add to the route's OpenAPI description. By default it adds
/// nothing.
pub(crate) trait Describe {
    fn describe(_: &mut Operation<'_>) {}
}

/// The description of one route while it is being built.
pub(crate) struct Operation<'a> {
    route: &'a Route,
    pub(crate) generator: &'a mut SchemaGenerator,
    pub(super) parameters: Vec<Value>,
    json: Value,
}

impl<'a> Operation<'a> {
    /// Returns the operation object of `route`. `generator` collects the schemas that it refers to.
    pub(super) fn build(route: &'a Route, generator: &'a mut SchemaGenerator) -> Value {
        let rest = route.rest.as_ref();
        let path = rest.map_or(&route.path, |(_, path)| path);
        let variables = path
            .split('/')
            .filter_map(|part| part.strip_prefix('{')?.strip_suffix('}'));
        let mut operation = Self {
            route,
            parameters: variables
                .map(|name| schemas::path_variable(path, name, generator))
                .collect(),
            generator,
            json: json!({"operationId": route.id, "tags": [route.tag], "x-section": route.section.title(), "summary": route.summary}),
        };
        if let Some((method, path)) = rest {
            operation.json["description"] = format!("Does what `{method} {path}` does.").into();
        } else if let Some(usual) = route.usual {
            let text = format!("The usual way is `{usual}`. {}", route.details);
            operation.json["description"] = text.trim_end().into();
        } else if !route.details.is_empty() {
            operation.json["description"] = route.details.into();
        }
        operation.add_errors(&COMMON_ERRORS);
        operation.add_errors(route.errors);
        for part in &route.parts {
            part(&mut operation);
        }
        if rest.is_some() {
            operation.move_parameters_into_body();
        }
        operation.json["parameters"] = operation.parameters.into();
        operation.json
    }

    /// Returns the route's path, or for a server function the path of its REST route.
    pub(crate) fn rest_path(&self) -> &str {
        self.route
            .rest
            .as_ref()
            .map_or(&self.route.path, |(_, path)| path)
    }

    pub(crate) fn is_function(&self) -> bool {
        self.route.section == Section::Functions
    }

    fn move_parameters_into_body(&mut self) {
        let mut object = self.json["requestBody"]["content"]["application/json"]["schema"].take();
        let mut required = object["required"].as_array().cloned().unwrap_or_default();
        for mut parameter in std::mem::take(&mut self.parameters) {
            let mut schema = parameter["schema"].take();
            if parameter["required"] == true {
                required.push(parameter["name"].clone());
            } else {
                schema = schemas::with_null(schema);
            }
            schema["description"] = parameter["description"].take();
            let field = &mut object["properties"][parameter["name"].as_str().unwrap_or_default()];
            debug_assert!(
                field.is_null(),
                "{} has {} twice",
                self.route.path,
                parameter["name"]
            );
            *field = schema;
        }
        (object["type"], object["additionalProperties"]) = ("object".into(), false.into());
        if !required.is_empty() {
            object["required"] = required.into();
        }
        self.set_body("application/json", &object);
    }

    pub(crate) fn add_errors(&mut self, statuses: &[u16]) {
        let name = if self.route.path.starts_with("/api/") {
            "Error"
        } else {
            "PlainError"
        };
        for status in statuses {
            self.json["responses"][status.to_string()] = json!({
                "description": ErrorKind::from_status(*status).meaning,
                "content": {"application/json": {"schema": {"$ref": format!("{}{name}", schemas::SCHEMAS_PATH)}}},
            });
        }
    }

    pub(super) fn schema<T: JsonSchema>(&mut self) -> Value {
        // Convert the schema to an object, so that `true` becomes the equivalent `{}`. Some generators of clients
        // refuse the schema `true`.
        json!(self.generator.subschema_for::<T>().ensure_object())
    }

    /// Returns the schema of an object with the parameters that `T` reads.
    pub(crate) fn params<T: FromParams + JsonSchema>(&mut self) -> Value {
        let mut schema = json!(T::json_schema(self.generator));
        let described = schemas::entries(&schema["properties"]).count();
        debug_assert!(
            described == T::NAMES.len() && T::NAMES.iter().all(|name| schema["properties"][name].is_object()),
            "the fields of {} differ from its parameters",
            T::schema_name()
        );
        schema["additionalProperties"] = T::IGNORES_UNKNOWN.into();
        schema
    }

    pub(crate) fn set_body(&mut self, media_type: &str, schema: &Value) {
        let required = schema.get("required").is_some();
        self.json["requestBody"] = json!({"required": required, "content": {media_type: {"schema": schema}}});
        self.add_errors(&[400, 413, 422]);
    }

    pub(crate) fn add_answer(&mut self, media_type: &str, schema: &Value) {
        let answer = &mut self.json["responses"]["200"];
        answer["description"] = "Success.".into();
        answer["content"] = json!({media_type: {"schema": schema}});
    }

    /// Describes an answer whose body is not meant for programs.
    pub(crate) fn add_status(&mut self, status: u16, description: &str) {
        self.json["responses"][status.to_string()] = json!({"description": description});
    }

    pub(crate) fn add_answer_header<T: JsonSchema>(&mut self, name: &str) {
        self.json["responses"]["200"]["headers"][name] =
            json!({"required": true, "schema": self.schema::<T>()});
    }

    /// Describes the frames of a WebSocket. They go into an extension field, because OpenAPI has no field for them.
    pub(super) fn set_frame_schema(&mut self, schema: &Value) {
        self.json["responses"]["101"] = json!({"description": "The WebSocket is open.", "x-frames": schema});
    }
}

impl<T: FromParams + JsonSchema> Describe for QueryOf<T> {
    fn describe(operation: &mut Operation<'_>) {
        let mut object = operation.params::<T>();
        for name in T::NAMES {
            let mut field = object["properties"][name].take();
            let description = field
                .as_object_mut()
                .and_then(|field| field.remove("description"));
            let schema = schemas::without_null(field);
            operation
                .parameters
                .push(json!({"name": name, "in": "query", "description": description, "schema": schema}));
        }
        operation.add_errors(&[422]);
    }
}

impl<T> Describe for PathOf<T> {
    fn describe(operation: &mut Operation<'_>) {
        // A path with an empty variable matches no route, and gets 404.
        operation.add_errors(&[404, 422]);
    }
}

impl<T: JsonSchema> Describe for Json<T> {
    fn describe(operation: &mut Operation<'_>) {
        let schema = operation.schema::<T>();
        operation.add_answer("application/json", &schema);
    }
}

impl Describe for Html<String> {
    fn describe(operation: &mut Operation<'_>) {
        operation.add_answer("text/html", &json!({"type": "string"}));
    }
}

impl<T: Describe> Describe for Result<T, ApiError> {
    fn describe(operation: &mut Operation<'_>) {
        T::describe(operation);
    }
}

impl<Header, T: Describe> Describe for ([Header; 1], T) {
    fn describe(operation: &mut Operation<'_>) {
        T::describe(operation);
    }
}

impl<Note, T: Describe> Describe for (Extension<Note>, T) {
    fn describe(operation: &mut Operation<'_>) {
        T::describe(operation);
    }
}

impl<T> Describe for State<T> {}
impl<T> Describe for Extension<T> {}
impl Describe for HeaderMap {}
impl Describe for axum::http::request::Parts {}
impl Describe for Response {}

/// An HTTP method and a path, plus the documentation that cannot be derived from the handler's types.
#[derive(Clone)]
pub(crate) struct Route {
    pub(crate) method: Method,
    pub(crate) path: String,
    /// The lowest role that may use the route.
    pub(crate) role: UserRole,
    /// Set if this route is a server function that was derived from a REST route. Holds the method and the path of that
    /// REST route.
    pub(crate) rest: Option<(Method, String)>,
    /// The name of the server function that is derived from this route.
    pub(super) function: Option<String>,
    /// The name of the function in generated clients.
    pub(super) id: String,
    /// The module that contains the route's function in generated clients.
    pub(super) tag: &'static str,
    pub(super) section: Section,
    /// The request that most programs use instead of this route. Set only for the routes in the documentation's section
    /// "Other ways".
    pub(super) usual: Option<&'static str>,
    pub(super) summary: &'static str,
    pub(super) details: &'static str,
    pub(super) errors: &'static [u16],
    /// The functions that describe the parameters, the body and the answer.
    pub(super) parts: Vec<fn(&mut Operation<'_>)>,
}
