//! Feature levels, security warnings and certificate metrics.

use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use laneway_wire::{FeaturesResponse, FinalizeDetails, NodeFeatures, SecurityResponse};

use crate::error::ApiError;
use crate::exposition::{Page, Value};
use crate::gateway::Gateway;
use crate::json;

pub(crate) async fn features(gateway: Gateway, _: Request) -> Result<Response, ApiError> {
    let members = gateway.node.feature_support().await.into_iter();
    let nodes = members.map(|(node, support)| match support {
        Ok(support) => NodeFeatures {
            node,
            version: Some(support.version),
            level_min: Some(support.min.0),
            level_max: Some(support.max.0),
            error: None,
        },
        Err(error) => NodeFeatures {
            node,
            error: Some(error),
            ..NodeFeatures::default()
        },
    });
    let response = FeaturesResponse {
        level: gateway.node.presumed_feature_level().0,
        nodes: nodes.collect(),
    };
    Ok(json::response(StatusCode::OK, &response))
}

pub(crate) async fn finalize(gateway: Gateway, request: Request) -> Result<Response, ApiError> {
    gateway.receive(request).await?;
    let mut response = FinalizeDetails::default();
    response.level = gateway.node.finalize_upgrade().await?.0;
    response.notes = gateway.node.upgrade_notes().await?;
    Ok(json::response(StatusCode::OK, &response))
}

pub(crate) async fn security(gateway: Gateway, _: Request) -> Result<Response, ApiError> {
    let warnings = gateway.config.security_warnings.clone();
    Ok(json::response(StatusCode::OK, &SecurityResponse { warnings }))
}

pub(super) fn series(page: &mut Page, gateway: &Gateway) {
    if let Some(level) = gateway.node.known_feature_level() {
        page.add_all(
            &[],
            &[("feature_level", level.0.into(), "The cluster's feature level.")],
        );
    }
    let max = gateway.node.feature_level_max().0.into();
    page.add_all(
        &[],
        &[(
            "feature_level_max",
            max,
            "The highest feature level of this node.",
        )],
    );
    let Some(certificates) = &gateway.config.certificates else {
        return;
    };
    for (certificate, expiry) in certificates.expiries() {
        page.add(
            "tls_certificate_expiry_timestamp_seconds",
            "When the first certificate of a file in use expires.",
            &[("certificate", certificate)],
            Value::Int(expiry.try_into().unwrap_or(0)),
        );
    }
    page.add(
        "tls_reload_failed",
        "1 while the certificate files are invalid.",
        &[],
        Value::Int(certificates.reload_failed().into()),
    );
}
