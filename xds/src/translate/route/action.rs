//! Actions of the routes of a `VirtualService`.

use std::time::Duration;

use envoy_types::pb::envoy::config::route::v3 as route;
use envoy_types::pb::envoy::config::route::v3::route_action::{ClusterSpecifier, HostRewriteSpecifier};
use envoy_types::pb::envoy::r#type::matcher::v3 as matcher;
use registry::model::traffic::{
    HashKey, HttpBodySpecifier, HttpDirectResponse, HttpRedirect, HttpRewrite, HttpRoute,
    HttpRouteDestination, RedirectPort, RedirectPortSelection,
};

use super::super::view::ProxyView;
use super::super::{http, pb};
use super::filters::{self, HeaderChanges};
use super::retry;

/// Sets the action, header changes and filter settings of a route.
pub(super) fn apply(out: &mut route::Route, view: &ProxyView<'_>, http_route: &HttpRoute, port: u16) {
    if let Some(cors) = &http_route.cors_policy {
        let cors = pb::any(&filters::cors_policy(cors));
        out.typed_per_filter_config.insert(http::CORS.to_owned(), cors);
    }
    if let Some(fault) = http_route.fault.as_ref().and_then(filters::http_fault) {
        out.typed_per_filter_config.insert(http::FAULT.to_owned(), pb::any(&fault));
    }
    let mut changes = HeaderChanges::new(http_route.headers.as_ref());
    out.action = Some(if let Some(redirect) = &http_route.redirect {
        route::route::Action::Redirect(redirect_action(redirect, port))
    } else if let Some(response) = &http_route.direct_response {
        route::route::Action::DirectResponse(direct_response(response))
    } else {
        let destinations = weighted(&http_route.route);
        if let [only] = destinations.as_slice() {
            changes = changes.then(HeaderChanges::new(only.headers.as_ref()));
        }
        let authority = changes.authority.clone();
        forward(view, http_route, &destinations, (port, authority))
    });
    out.request_headers_to_add = changes.request_add;
    out.request_headers_to_remove = changes.request_remove;
    out.response_headers_to_add = changes.response_add;
    out.response_headers_to_remove = changes.response_remove;
}

/// Returns the destinations that receive requests: a single one, or else those with a weight.
fn weighted(destinations: &[HttpRouteDestination]) -> Vec<&HttpRouteDestination> {
    match destinations {
        [only] => vec![only],
        several => several.iter().filter(|destination| destination.weight > 0).collect(),
    }
}

fn forward(
    view: &ProxyView<'_>,
    http_route: &HttpRoute,
    destinations: &[&HttpRouteDestination],
    (port, authority): (u16, Option<String>),
) -> route::route::Action {
    let hash_policy = hash_policies(view, destinations, port);
    let specifier = match destinations {
        [] => return unavailable(),
        [only] => match &only.destination {
            Some(destination) => ClusterSpecifier::Cluster(view.cluster_name(destination, port)),
            None => return unavailable(),
        },
        several => ClusterSpecifier::WeightedClusters(route::WeightedCluster {
            clusters: several.iter().filter_map(|d| cluster_weight(view, d, port)).collect(),
            ..Default::default()
        }),
    };
    let mut action = simple_action(specifier, http_route.timeout.unwrap_or(Duration::ZERO));
    let mesh_retries = view.mesh.default_http_retry_policy.as_ref();
    action.retry_policy = retry::policy(http_route.retries.as_ref(), mesh_retries, !hash_policy.is_empty());
    action.hash_policy = hash_policy;
    action.request_mirror_policies = mirrors(view, http_route, port);
    let rewritten = http_route.rewrite.as_ref().map(|r| r.authority.as_str()).filter(|a| !a.is_empty());
    action.host_rewrite_specifier =
        rewritten.map(str::to_owned).or(authority).map(HostRewriteSpecifier::HostRewriteLiteral);
    if let Some(rewrite) = &http_route.rewrite {
        rewrite_path(&mut action, rewrite);
    }
    route::route::Action::Route(action)
}

/// Returns an action without retries. A timeout of zero means none; any other also limits `grpc-timeout`.
#[expect(deprecated, reason = "the field that replaces it limits the stream, not the wait for the response")]
pub(in crate::translate) fn simple_action(
    specifier: ClusterSpecifier,
    timeout: Duration,
) -> route::RouteAction {
    route::RouteAction {
        cluster_specifier: Some(specifier),
        timeout: Some(pb::duration(timeout)),
        max_grpc_timeout: Some(pb::duration(timeout)),
        ..Default::default()
    }
}

fn unavailable() -> route::route::Action {
    route::route::Action::DirectResponse(route::DirectResponseAction { status: 503, ..Default::default() })
}

fn cluster_weight(
    view: &ProxyView<'_>,
    destination: &HttpRouteDestination,
    port: u16,
) -> Option<route::weighted_cluster::ClusterWeight> {
    use route::weighted_cluster::cluster_weight::HostRewriteSpecifier as Literal;
    let changes = HeaderChanges::new(destination.headers.as_ref());
    Some(route::weighted_cluster::ClusterWeight {
        name: view.cluster_name(destination.destination.as_ref()?, port),
        weight: u32::try_from(destination.weight).ok().and_then(pb::u32v),
        request_headers_to_add: changes.request_add,
        request_headers_to_remove: changes.request_remove,
        response_headers_to_add: changes.response_add,
        response_headers_to_remove: changes.response_remove,
        host_rewrite_specifier: changes.authority.map(Literal::HostRewriteLiteral),
        ..Default::default()
    })
}

fn rewrite_path(action: &mut route::RouteAction, rewrite: &HttpRewrite) {
    if let Some(regex) = &rewrite.uri_regex_rewrite {
        action.regex_rewrite = Some(matcher::RegexMatchAndSubstitute {
            pattern: Some(pb::regex_matcher(&regex.r#match)),
            substitution: regex.rewrite.clone(),
        });
    } else {
        // Replaces the matched prefix, or the whole path if a regular expression matched.
        action.prefix_rewrite = rewrite.uri.clone();
    }
}

fn redirect_action(redirect: &HttpRedirect, port: u16) -> route::RedirectAction {
    use route::redirect_action::{PathRewriteSpecifier, RedirectResponseCode, SchemeRewriteSpecifier};
    let response_code = match redirect.redirect_code {
        302 => RedirectResponseCode::Found,
        303 => RedirectResponseCode::SeeOther,
        307 => RedirectResponseCode::TemporaryRedirect,
        308 => RedirectResponseCode::PermanentRedirect,
        _ => RedirectResponseCode::MovedPermanently,
    };
    let wanted = match &redirect.redirect_port {
        Some(RedirectPort::Port(port)) => Some(*port),
        Some(RedirectPort::DerivePort(RedirectPortSelection::FromRequestPort)) => Some(port),
        Some(RedirectPort::DerivePort(RedirectPortSelection::FromProtocolDefault)) => {
            (!redirect.scheme.is_empty()).then_some(if redirect.scheme == "https" { 443 } else { 80 })
        }
        None => None,
    };
    // The default port of the scheme is omitted.
    let implied = |port: &u16| {
        (*port == 80 && matches!(redirect.scheme.as_str(), "" | "http"))
            || (*port == 443 && redirect.scheme == "https")
    };
    let path = if !redirect.prefix_rewrite.is_empty() {
        Some(PathRewriteSpecifier::PrefixRewrite(redirect.prefix_rewrite.clone()))
    } else if !redirect.uri.is_empty() {
        Some(PathRewriteSpecifier::PathRedirect(redirect.uri.clone()))
    } else {
        None
    };
    route::RedirectAction {
        host_redirect: redirect.authority.clone(),
        port_redirect: wanted.filter(|port| !implied(port)).map_or(0, u32::from),
        response_code: response_code.into(),
        scheme_rewrite_specifier: (!redirect.scheme.is_empty())
            .then(|| SchemeRewriteSpecifier::SchemeRedirect(redirect.scheme.clone())),
        path_rewrite_specifier: path,
        ..Default::default()
    }
}

fn direct_response(response: &HttpDirectResponse) -> route::DirectResponseAction {
    let body = response.body.as_ref().and_then(|body| body.specifier.as_ref());
    route::DirectResponseAction {
        status: response.status,
        body: body.map(|body| match body {
            HttpBodySpecifier::String(text) => pb::inline_string(text),
            HttpBodySpecifier::Bytes(bytes) => pb::inline_bytes(bytes.0.clone()),
        }),
        ..Default::default()
    }
}

fn mirrors(
    view: &ProxyView<'_>,
    http_route: &HttpRoute,
    port: u16,
) -> Vec<route::route_action::RequestMirrorPolicy> {
    let old = http_route.mirror.as_ref().map(|destination| {
        let percent = http_route.mirror_percentage.as_ref().map(|p| p.value);
        (Some(destination), percent.or(http_route.mirror_percent.map(f64::from)))
    });
    let new = http_route
        .mirrors
        .iter()
        .map(|mirror| (mirror.destination.as_ref(), mirror.percentage.as_ref().map(|p| p.value)));
    old.into_iter()
        .chain(new)
        .filter_map(|(destination, percent)| Some((destination?, percent.unwrap_or(100.0))))
        .filter(|(_, percent)| *percent > 0.0)
        .map(|(destination, percent)| route::route_action::RequestMirrorPolicy {
            cluster: view.cluster_name(destination, port),
            runtime_fraction: Some(pb::runtime_fraction(percent)),
            disable_shadow_host_suffix_append: true,
            ..Default::default()
        })
        .collect()
}

fn hash_policies(
    view: &ProxyView<'_>,
    destinations: &[&HttpRouteDestination],
    port: u16,
) -> Vec<route::route_action::HashPolicy> {
    let mut out: Vec<route::route_action::HashPolicy> = Vec::new();
    for destination in destinations.iter().filter_map(|d| d.destination.as_ref()) {
        let port = view.destination_port(destination, port);
        let policy = view.policy(view.destination_host(destination), port, &destination.subset);
        out.extend(policy.hash_key().and_then(hash_policy).filter(|policy| !out.contains(policy)));
    }
    out
}

/// Returns the hash policy of a route for consistent hashing.
pub(super) fn hash_policy(key: &HashKey) -> Option<route::route_action::HashPolicy> {
    use route::route_action::hash_policy as pb_hash;
    let specifier = match key {
        HashKey::HttpHeaderName(name) => pb_hash::PolicySpecifier::Header(pb_hash::Header {
            header_name: name.clone(),
            regex_rewrite: None,
        }),
        HashKey::HttpCookie(cookie) => pb_hash::PolicySpecifier::Cookie(pb_hash::Cookie {
            name: cookie.name.clone(),
            ttl: cookie.ttl.map(pb::duration),
            path: cookie.path.clone(),
            attributes: cookie
                .attributes
                .iter()
                .map(|a| pb_hash::CookieAttribute { name: a.name.clone(), value: a.value.clone() })
                .collect(),
        }),
        HashKey::UseSourceIp(true) => {
            pb_hash::PolicySpecifier::ConnectionProperties(pb_hash::ConnectionProperties { source_ip: true })
        }
        HashKey::UseSourceIp(false) => return None,
        HashKey::HttpQueryParameterName(name) => {
            pb_hash::PolicySpecifier::QueryParameter(pb_hash::QueryParameter { name: name.clone() })
        }
    };
    Some(route::route_action::HashPolicy { terminal: false, policy_specifier: Some(specifier) })
}
