// Re-exports acme-client for lazy loading. The minifier of a split build breaks a direct `await
// import()` of a CommonJS package.
export * as acme from "acme-client";
