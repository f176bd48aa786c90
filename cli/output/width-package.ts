// Re-exports string-width for lazy loading. The minifier of a split build breaks a direct `await
// import()` of a CommonJS package.
export { default as stringWidth } from "string-width";
