// In a file of its own because it is loaded late: the minifier of a split build breaks `await import()` of a CommonJS package.
export { parseAllDocuments, stringify } from "yaml";
