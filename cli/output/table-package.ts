// Re-exports cli-table3 for lazy loading. The minifier of a split build breaks a direct `await
// import()` of a CommonJS package.
export { default as CliTable } from "cli-table3";
