// test/deno runs this file too.
import { expect, test } from "bun:test";
import { once } from "node:events";
import { createServer } from "node:https";
import type { AddressInfo } from "node:net";
import { testCa, testLeaf } from "#test/support/security/test-pki.ts";
import { enableFetchCas } from "./fetch-cas.ts";

test("fetch() trusts the CAs of its `tls` option, and only for that request", async () => {
  enableFetchCas();
  const [root, other] = [await testCa(), await testCa("other")];
  const { certificates, keyPem: key } = await testLeaf(root, ["localhost"]);
  const server = createServer({ cert: certificates[0], key }, (_, response) =>
    response.end("x".repeat(500_000)),
  );
  await once(server.listen(0, "127.0.0.1"), "listening");
  const url = `https://localhost:${(server.address() as AddressInfo).port}`;
  const lengthWith = (ca: string) =>
    fetch(url, { tls: { ca } }).then(
      async (response) => (await response.text()).length,
      () => "rejected",
    );
  const lengths = [await lengthWith(`${other.pem}\n${root.pem}`), await lengthWith(other.pem)];
  server.close();
  expect(lengths).toEqual([500_000, "rejected"]);
});
