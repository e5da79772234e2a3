//! Reasons why settings of the mesh have no effect.

/// Reason why settings of gateways have no effect.
pub(crate) const GATEWAYS: &str = "gateways are not supported yet";
/// Reason why settings of tracing have no effect.
pub(crate) const TRACING: &str = "tracing is not supported yet";
/// Reason why access logs other than files have no effect.
pub(crate) const LOG_FILES: &str = "access logs are written to files only";
/// Reason why settings of metrics have no effect.
pub(crate) const METRICS: &str = "proxies only provide their own metrics for Prometheus";
/// Reason why patterns for statistics names have no effect.
pub(crate) const STAT_NAMES: &str = "names of clusters in statistics cannot be changed";
/// Reason why process settings of proxies have no effect.
pub(crate) const AGENT: &str = "proxies are configured in the settings of their agents";
