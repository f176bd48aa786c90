// Tests the host record that results from using a join token.
import { expect, test } from "bun:test";
import { type HostRecord, hostOfUse, type TokenRecord, type TokenUse } from "./store.ts";

const TOKEN: TokenRecord = {
  secretSha256: "x",
  host: "vm1",
  serviceAccounts: ["default/a"],
  addresses: ["10.0.0.7"],
  createdBy: "ann",
  createdAtMs: 0,
  expiresAtMs: 10,
};
const USE = { secretSha256: "x", host: "vm1", atMs: 5, observedAddress: "192.0.2.1" };
const hostOf = (token: TokenRecord, use: TokenUse, before: HostRecord | undefined) =>
  hostOfUse(token, use, before, () => 0);

test("a host that joins again keeps its grants and pinned address, unless the new token pins another", () => {
  const first = hostOf(TOKEN, USE, undefined);
  if (!first.ok) throw new Error(first.error);
  const more = { ...TOKEN, serviceAccounts: ["default/b"], addresses: [] };
  expect(hostOf(more, USE, first.value)).toMatchObject({
    value: {
      serviceAccounts: ["default/a", "default/b"],
      addresses: ["10.0.0.7"],
      areAddressesPinned: true,
    },
  });
  const moved = hostOf({ ...more, addresses: ["10.0.0.8"] }, USE, first.value);
  expect(moved).toMatchObject({ value: { addresses: ["10.0.0.8"] } });
  const observed = { ...first.value, areAddressesPinned: false };
  expect(hostOf(more, USE, observed)).toMatchObject({ value: { addresses: ["192.0.2.1"] } });
});
