// Re-exports yaml for lazy loading. The minifier of a split build breaks a direct `await import()`
// of a CommonJS package.
export { stringify } from "yaml";
