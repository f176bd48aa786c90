// Re-exports picocolors for lazy loading. The minifier of a split build breaks a direct `await
// import()` of a CommonJS package.
export { default as picocolors } from "picocolors";
