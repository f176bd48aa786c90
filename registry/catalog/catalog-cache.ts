// Builds each catalog from the last one if only the endpoints of discovered services differ, which
// is most changes of a mesh with a cluster (docs/design/sources.md). The result always equals
// buildCatalog()'s.

import { type DiscoveredService, isShard } from "#agent/api/operator/discovered.ts";
import type { CatalogEndpoint } from "#agent/api/session/session.ts";
import { ok, type Problem, type Result } from "#agent/base/result.ts";
import { isSameJson } from "#agent/base/same-json.ts";
import type { Steps } from "#agent/io/slices.ts";
import type { CatalogInput, CatalogView } from "./catalog.ts";
import { diffRows } from "./diff-rows.ts";
import { hostOfDiscovered, portsOf, type RowResolver, titleOfDiscovered } from "./discovered.ts";
import { buildWithResolver } from "./embedded.ts";

interface Built {
  readonly input: CatalogInput;
  readonly catalog: CatalogView;
  readonly resolve: RowResolver;
}

const RECENT_MAX = 4;

export class CatalogCache {
  /** Newest first. A dry run and each pending change have their own. */
  #recent: readonly Built[] = [];

  /** Returns the same object for the same input. */
  *build(input: CatalogInput): Steps<Result<CatalogView, readonly Problem[]>> {
    for (const last of this.#recent) {
      const updated = withNewEndpoints(last, input);
      if (updated !== undefined) return this.#remember(updated, last);
    }
    const built = yield* buildWithResolver(input);
    return built.ok ? this.#remember({ ...built.value, input }) : built;
  }

  #remember(built: Built, replaced?: Built) {
    this.#recent = [built, ...this.#recent.filter((one) => one !== replaced)].slice(0, RECENT_MAX);
    return ok(built.catalog);
  }
}

/** Undefined: more than endpoints may differ, such as a port, a virtual IP or a warning. */
function withNewEndpoints(last: Built, input: CatalogInput): Built | undefined {
  const { catalog, resolve } = last;
  if (catalog.reservationsChanged.length > 0) return undefined;
  if (!isSameJson(declaredPart(last.input), declaredPart(input))) return undefined;
  const { gone, added } = diffRows(last.input.discovered, input.discovered);
  if (gone.length + added.length === 0) return { ...last, input };
  if (!isSameJson(withoutEndpoints(gone), withoutEndpoints(added))) return undefined;
  const endpoints = new Map(catalog.endpoints);
  const shards = new Map(catalog.shards);
  for (const [host, changed] of new Map(
    [...gone, ...added].map((row) => [hostOfDiscovered(row), row]),
  )) {
    const { name, namespace } = changed;
    const service = catalog.services.find((known) => known.name === name && known.host === host);
    const title = titleOfDiscovered(changed);
    const warnings = catalog.warnings.filter(({ document = title }) => document === title);
    const rows = input.discovered.filter((row) => row.name === name && row.namespace === namespace);
    const lists = rows.map((row) => resolve(row, warnings));
    if (service?.isDiscovered !== true || warnings.length > 0) return undefined;
    // flat() is many times slower.
    endpoints.set(host, ([] as CatalogEndpoint[]).concat(...lists));
    if (lists.length > 1) shards.set(host, lists);
    else shards.delete(host);
  }
  return { input, resolve, catalog: { ...catalog, endpoints, shards } };
}

const declaredPart = ({ discovered: _rows, nowMs: _now, unready, ...declared }: CatalogInput) => ({
  ...declared,
  unready: [...(unready ?? [])],
});

const withoutEndpoints = (rows: readonly DiscoveredService[]) =>
  rows.flatMap((row) => (isShard(row) ? [] : { ...row, ports: portsOf(row), endpoints: [] }));
