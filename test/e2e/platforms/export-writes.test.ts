// The export's writes against a real API server, which must reject each one that has read an old version.
import { afterAll, expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { clusterApi } from "#registry/clusters/export/cluster-api.ts";
import { buildServiceEntry, type StoredEntry } from "#registry/clusters/export/service-entry.ts";
import { describeOnPlatforms } from "#test/e2e/support/platforms.ts";
import { VirtualClock } from "#test/support/base/virtual-clock.ts";
import { ApiServer } from "#test/support/istio/api-server.ts";
import { installCrds } from "#test/support/istio/istiod.ts";
import { onLoopback } from "#test/support/istio/machine.ts";

const suite = await describeOnPlatforms("the export's writes");
const CONFLICT = { status: 409 };
const ENTRY = buildServiceEntry(
  {
    host: "web.default.mesh",
    name: "web",
    namespace: "default",
    vip4: "240.240.0.1",
    vip6: "",
    ports: [{ port: 80, name: "", protocol: "HTTP" }],
    omittedPorts: [],
    endpoints: [],
  },
  undefined,
  { meshId: "01", trustDomain: "td", addressRange: "100.64.0.0/16", health: { of: () => "up" } },
);

suite("an export", () => {
  let machine: ReturnType<typeof onLoopback> | undefined;
  afterAll(() => machine?.down());

  test("repairs only the edits that it has read, and leaves added fields", async () => {
    machine = onLoopback();
    const cluster = await ApiServer.up(machine);
    await installCrds(cluster, "crds.yaml", ["ServiceEntry"]);
    await cluster.pathOf(ENTRY);
    const ca = readFileSync(cluster.caFile, "utf8");
    const api = clusterApi(() => ({ address: cluster.url, token: cluster.adminToken, ca }), {
      timers: new VirtualClock(),
      signal: new AbortController().signal,
    });
    const read = async () => (await api.listEntries("default"))[0] as StoredEntry;
    const apply = ({ metadata }: StoredEntry) =>
      api.applyEntry("default", ENTRY, metadata.resourceVersion);

    await api.createEntry("default", ENTRY);
    const old = await read();
    await cluster.apply({ ...ENTRY, spec: { addresses: ["192.0.2.1"], exportTo: ["."] } });
    await expect(api.createEntry("default", ENTRY)).rejects.toMatchObject(CONFLICT);
    await expect(apply(old)).rejects.toMatchObject(CONFLICT);
    await expect(api.deleteEntry("default", old)).rejects.toMatchObject(CONFLICT);
    await apply(await read());
    expect((await read()).spec).toEqual({
      ...ENTRY.spec,
      addresses: ["100.64.0.1"],
      exportTo: ["."],
    } as StoredEntry["spec"]);
  }, 120_000);
});
