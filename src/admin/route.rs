//! One entry of the route table: its handler, its limits and its OpenAPI description.

use std::sync::Arc;

use axum::extract::{DefaultBodyLimit, Request, State};
use axum::handler::Handler;
use axum::http::Method;
use axum::middleware::{Next, from_fn_with_state, map_request};
use axum::response::Response;
use axum::routing::{MethodFilter, MethodRouter, on};
use utoipa::openapi::path::{HttpMethod, Operation, Parameter, ParameterBuilder, ParameterIn};
use utoipa::openapi::request_body::RequestBodyBuilder;
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityRequirement, SecurityScheme};
use utoipa::openapi::{
    Components, Content, Info, License, OpenApi, Paths, Ref, RefOr, Required, ResponseBuilder,
    Schema, Type,
};
use utoipa::{IntoParams, PartialSchema, ToSchema};

use super::audit_log::AuditKind;
use super::auth::{BodyLimits, Callers, RoutePolicy, authorize};
use super::extent::{QueryTest, RouteExtent};
use super::handlers::AdminServices;
use crate::api::Merged;
use crate::api::problem::{PROBLEM_JSON, Problem};
use crate::peers::Extent;
use crate::util::slowdown::RequestTimeout;

const JSON: &str = "application/json";
/// For requests that may scan the store or change thousands of messages.
const LONG_TIMEOUT: RequestTimeout = RequestTimeout::from_secs(35);
/// What the path of a POST form adds to that of its PATCH route.
const POST_FORM_SUFFIX: &str = "/reschedule";

#[derive(Clone)]
pub(super) struct Route {
    pub(super) path: &'static str,
    /// The method and the summary.
    pub(super) description: String,
    method: HttpMethod,
    handler: MethodRouter<Arc<AdminServices>>,
    /// The same handler for POST, if the method is PATCH.
    post_handler: Option<MethodRouter<Arc<AdminServices>>>,
    post_path: Option<&'static str>,
    pub(super) policy: RoutePolicy,
    /// `None` if the route concerns no messages. Every peer must then respond, whoever owns what.
    pub(super) extent: Option<RouteExtent>,
    /// Whether the route needs no authorization.
    is_public: bool,
    operation: Operation,
    parameters: Vec<Parameter>,
    /// Add the schemas that `operation` refers to. They are large, so they are built only on request.
    schemas: Vec<fn(&mut NamedSchemas)>,
}

type NamedSchemas = Vec<(String, RefOr<Schema>)>;

impl Route {
    pub(super) fn new<T: 'static>(
        method: HttpMethod,
        path: &'static str,
        handler: impl Handler<T, Arc<AdminServices>>,
    ) -> Self {
        let (filter, name) = match method {
            HttpMethod::Post => (MethodFilter::POST, "POST"),
            HttpMethod::Put => (MethodFilter::PUT, "PUT"),
            HttpMethod::Patch => (MethodFilter::PATCH, "PATCH"),
            HttpMethod::Delete => (MethodFilter::DELETE, "DELETE"),
            _ => (MethodFilter::GET, "GET"),
        };
        let mut parameters = Vec::new();
        if path.ends_with("{id}") {
            let id = ParameterBuilder::new()
                .name("id")
                .parameter_in(ParameterIn::Path)
                .required(Required::True);
            let id = id
                .description(Some("A message id, a unique key or a recall handle."))
                .schema(Some(String::schema()));
            parameters.push(id.build());
        }
        let post_handler = (name == "PATCH").then(|| on(MethodFilter::POST, handler.clone()));
        let mut route = Self {
            path,
            description: format!("{name}: "),
            method,
            handler: on(filter, handler),
            post_handler,
            post_path: None,
            policy: RoutePolicy::DEFAULT,
            extent: None,
            is_public: false,
            operation: Operation::new(),
            parameters,
            schemas: Vec::new(),
        };
        let problem = route.reference::<Problem>();
        route.response("default", PROBLEM_JSON, problem)
    }

    /// Generated clients use `id` as the name of a method, so it must not change.
    pub(super) fn named(mut self, id: &str, summary: &str) -> Self {
        self.operation.operation_id = Some(id.to_owned());
        self.operation.summary = Some(summary.to_owned());
        self.description.push_str(summary);
        self
    }

    /// Also offers this PATCH route as a POST to `path`. Java's `HttpURLConnection` has no PATCH.
    pub(super) fn also_by_post(self, path: &'static str) -> Self {
        assert!(self.post_handler.is_some());
        assert_eq!(path.strip_suffix(POST_FORM_SUFFIX), Some(self.path));
        Self { post_path: Some(path), ..self }
    }

    /// The route, and then its POST form, which differs only in its method, path and name.
    pub(super) fn into_forms(self) -> Vec<Self> {
        let Some((path, handler)) = self.post_path.zip(self.post_handler.clone()) else {
            return vec![self];
        };
        let id = format!("{}ByPost", self.operation.operation_id.as_deref().unwrap_or_default());
        let summary = self.operation.summary.as_deref().unwrap_or_default();
        let description = "POST: ".to_owned();
        let form = Self { path, description, method: HttpMethod::Post, handler, ..self.clone() };
        let form = form.named(&id, summary);
        vec![self, form]
    }

    /// Generated clients have a class for each tag.
    pub(super) fn tagged(mut self, tag: &str) -> Self {
        self.operation.tags = Some(vec![tag.to_owned()]);
        self
    }

    /// Declares which messages the route concerns. That decides who must respond, and whether a
    /// journal that is being loaded counts as covered.
    pub(super) fn extent(self, extent: Extent) -> Self {
        Self { extent: Some(RouteExtent::new(extent)), ..self }
    }

    /// After [`Self::extent`], declares another one for one form of the query.
    pub(super) fn extent_if(self, has_form: QueryTest, extent: Extent) -> Self {
        Self { extent: self.extent.map(|it| it.except(has_form, extent)), ..self }
    }

    pub(super) fn slow(mut self) -> Self {
        self.policy.peer_timeout = LONG_TIMEOUT;
        self
    }

    pub(super) fn bulk(mut self) -> Self {
        self.policy.is_bulk = true;
        self
    }

    pub(super) fn limits(mut self, limits: BodyLimits) -> Self {
        self.policy.limits = limits;
        self
    }

    /// Accepts a team's token for a request whose parameter `topic` is one of the team's. The
    /// handler must concern only that topic.
    pub(super) fn for_teams_by_topic(mut self) -> Self {
        self.policy.callers = Callers::TeamsByTopic;
        self
    }

    /// Accepts a team's token. The handler must pass the call's scope to each query and change.
    pub(super) fn for_teams(mut self) -> Self {
        self.policy.callers = Callers::Teams;
        self
    }

    /// Like [`Self::for_teams`], and also accepts an application's token.
    pub(super) fn for_applications(mut self) -> Self {
        self.policy.callers = Callers::Applications;
        self
    }

    /// Logs to the applications' audit file. For frequent peer requests, such as forwarded recalls.
    pub(super) fn audited_with_applications(mut self) -> Self {
        self.policy.audit_kind = AuditKind::Applications;
        self
    }

    pub(super) fn fenced(mut self) -> Self {
        self.policy.is_fenced = true;
        self
    }

    pub(super) fn gated(mut self) -> Self {
        self.policy.is_gated = true;
        self
    }

    pub(super) fn public(self) -> Self {
        Self { is_public: true, ..self }
    }

    pub(super) fn query<T: IntoParams>(mut self) -> Self {
        self.policy.has_query = true;
        self.parameters.extend(T::into_params(|| None));
        self
    }

    /// Adds an alternative set of query parameters. Parameters in only one set become optional.
    pub(super) fn or_query<T: IntoParams>(mut self) -> Self {
        let all = &mut self.parameters;
        let others = T::into_params(|| None);
        for own in all.iter_mut().filter(|own| others.iter().all(|other| other.name != own.name)) {
            own.required = Required::False;
        }
        for mut other in others {
            other.required = Required::False;
            if all.iter().all(|own| own.name != other.name) {
                all.push(other);
            }
        }
        self
    }

    pub(super) fn body<T: ToSchema>(mut self) -> Self {
        let schema = self.reference::<T>();
        self.request(JSON, schema)
    }

    pub(super) fn text_body(self, content_type: &str) -> Self {
        self.request(content_type, String::schema())
    }

    pub(super) fn returns<T: ToSchema>(mut self) -> Self {
        let schema = self.reference::<T>();
        self.response("200", JSON, schema)
    }

    pub(super) fn returns_any_json(self) -> Self {
        self.response("200", JSON, serde_json::Value::schema())
    }

    pub(super) fn returns_merged<T: ToSchema>(mut self) -> Self
    where
        Merged<T>: ToSchema,
    {
        self.reference::<T>();
        self.schemas.push(|all| {
            Merged::<T>::schemas(all);
            all.push((response_name::<T>(), Merged::<T>::schema()));
        });
        self.response("200", JSON, Ref::from_schema_name(response_name::<T>()).into())
    }

    pub(super) fn returns_text(self, content_type: &str) -> Self {
        self.response("200", content_type, String::schema())
    }

    fn reference<T: ToSchema>(&mut self) -> RefOr<Schema> {
        self.schemas.push(|all| {
            T::schemas(all);
            all.push((T::name().into(), T::schema()));
        });
        Ref::from_schema_name(T::name()).into()
    }

    fn request(mut self, content_type: &str, schema: RefOr<Schema>) -> Self {
        self.operation.request_body = Some(
            RequestBodyBuilder::new()
                .required(Some(Required::True))
                .content(content_type, Content::new(Some(schema)))
                .build()
                .into(),
        );
        self
    }

    fn response(mut self, status: &str, content_type: &str, schema: RefOr<Schema>) -> Self {
        let response =
            ResponseBuilder::new().description(if status == "200" { "Success" } else { "Error" });
        self.operation.responses.responses.insert(
            status.to_owned(),
            response.content(content_type, Content::new(Some(schema))).into(),
        );
        self
    }

    /// Wraps the handler with authorization, audit logging, and the route's limits and extent.
    pub(super) fn into_handler(
        self,
        services: &Arc<AdminServices>,
    ) -> MethodRouter<Arc<AdminServices>> {
        if self.is_public {
            return self.handler;
        }
        let Self { policy, extent, .. } = self;
        let state = Arc::new(RouteState { services: Arc::clone(services), policy, extent });
        let handler = self.handler.route_layer(from_fn_with_state(state, run_route));
        if self.post_path == Some(self.path) {
            return handler.route_layer(map_request(as_patch));
        }
        handler
    }
}

/// Turns a POST form into its PATCH, so that the audit log and the peers know only one form.
async fn as_patch(mut request: Request) -> Result<Request, Problem> {
    let uri = request.uri();
    let mut target = uri.path().strip_suffix(POST_FORM_SUFFIX).unwrap_or(uri.path()).to_owned();
    if let Some(query) = uri.query() {
        target = format!("{target}?{query}");
    }
    *request.uri_mut() = target.parse().map_err(Problem::internal)?;
    *request.method_mut() = Method::PATCH;
    Ok(request)
}

struct RouteState {
    services: Arc<AdminServices>,
    policy: RoutePolicy,
    extent: Option<RouteExtent>,
}

/// One middleware does all of it, because each one clones those inside it for every request.
async fn run_route(
    State(route): State<Arc<RouteState>>,
    mut request: Request,
    next: Next,
) -> Response {
    let RouteState { services, policy, extent } = &*route;
    DefaultBodyLimit::max(policy.limits.max_bytes).apply(&mut request);
    let scope = extent.map(|it| it.observe(&mut request, &services.peers));
    let mut response = authorize(State((Arc::clone(&services.auth), *policy)), request, next).await;
    if let Some(scope) = scope {
        scope.report(&mut response);
    }
    response
}

fn response_name<T: ToSchema>() -> String {
    format!("{}Response", T::name())
}

/// Every handler rejects an empty value.
fn forbid_empty(parameter: &mut Parameter) {
    if let Some(RefOr::T(Schema::Object(schema))) = &mut parameter.schema
        && schema.schema_type == Type::String.into()
        && schema.enum_values.is_none()
    {
        schema.min_length = Some(1);
    }
}

pub(super) fn openapi(routes: Vec<Route>) -> OpenApi {
    let mut paths = Paths::new();
    let mut schemas = NamedSchemas::new();
    for mut route in routes.into_iter().filter(|route| !route.is_public) {
        for mut parameter in route.parameters {
            forbid_empty(&mut parameter);
            route.operation.parameters.get_or_insert_default().push(RefOr::T(parameter));
        }
        paths.add_path_operation(route.path, vec![route.method], route.operation);
        route.schemas.into_iter().for_each(|add| add(&mut schemas));
    }
    let mut components = Components::new();
    components.schemas.extend(schemas);
    components
        .add_security_scheme("token", SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer)));
    let mut document = OpenApi::new(Info::new(env!("CARGO_PKG_NAME"), "1"), paths);
    let mut license = License::new(env!("CARGO_PKG_LICENSE"));
    license.identifier = Some(license.name.clone());
    document.info.license = Some(license);
    document.components = Some(components);
    document.security =
        Some(vec![SecurityRequirement::default(), SecurityRequirement::new("token", [""; 0])]);
    document
}
