// The dashboard's static files. A runtime without macros rejects a module that imports one, so it
// builds the files from source instead.
const hasMacros = process.versions.bun !== undefined;
const isBuilt = process.env["IRONMESH_COMMIT"] !== undefined;
const { HTML, SCRIPT, STYLE, ICON } =
  hasMacros || isBuilt
    ? await import("./page-in-bundle.ts")
    : await import("./page-from-source.ts");

export interface Asset {
  readonly type: string;
  readonly body: string;
}

/** By URL path. */
export const ASSETS: { readonly [path: string]: Asset } = {
  "/dashboard/": { type: "text/html; charset=utf-8", body: HTML },
  "/dashboard/page.js": { type: "text/javascript; charset=utf-8", body: SCRIPT },
  "/dashboard/page.css": { type: "text/css; charset=utf-8", body: STYLE },
  "/dashboard/icon.svg": { type: "image/svg+xml", body: ICON },
};
