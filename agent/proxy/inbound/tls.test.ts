// Tests open connections when the TLS termination settings of their port change.
import { describe, expect, test } from "bun:test";
import type { TlsSettings } from "#agent/base/net/tls-settings.ts";
import { TextEnd } from "#test/support/base/text-stream.ts";
import { app, ok, settle } from "#test/support/http/http-conversation.ts";
import { MeshFixture, serverWith } from "#test/support/mesh/mesh-fixture.ts";
import { helloFor } from "#test/support/network/client-hello-bytes.ts";

const SIMPLE: TlsSettings = {
  credentials: [{ name: "shop" }],
  minVersion: "TLSv1.2",
  maxVersion: "TLSv1.3",
  alpn: [],
};
const MUTUAL: TlsSettings = {
  ...SIMPLE,
  clients: { isRequired: true, trustedCas: { name: "shop" } },
};

describe("a connection ends if its port's TLS requirements change", () => {
  for (const protocol of ["http", "tcp"] as const)
    for (const [name, before, after, isServed] of [
      [
        "it stays open if only the certificate changes",
        SIMPLE,
        { ...SIMPLE, credentials: [{ name: "renewed" }] },
        true,
      ],
      ["client certificates become required", SIMPLE, MUTUAL, false],
      ["TLS becomes required", undefined, SIMPLE, false],
      ["TLS termination moves to the app", SIMPLE, undefined, false],
    ] as const)
      test(`${protocol}: ${name}`, () => {
        const mesh = new MeshFixture();
        mesh.server.plane.terminateTls = (carrier, _hello, _terms, client) =>
          client.onEstablished(carrier);
        const use = (endsTls: TlsSettings | undefined) =>
          mesh.swapServer(serverWith({ endsTls, protocol, mtls: "disable" }));
        use(before);
        app(mesh, () => ok());
        const caller = new TextEnd();
        const to = { address: "10.0.0.2", port: 8080 };
        caller.attach(mesh.server.arrive(caller, { address: "198.51.100.7", to }));
        if (before !== undefined) caller.send(Uint8Array.from(helloFor("shop.example.com")));
        settle(mesh);
        // The change comes in the middle of a head, because it would close an idle connection.
        const getsResponse = (change: () => void): boolean => {
          caller.send("GET / HTTP/1.1\r\n");
          settle(mesh);
          change();
          settle(mesh);
          caller.take();
          caller.send("host: a\r\n\r\n");
          settle(mesh);
          return caller.take() === ok();
        };
        expect(getsResponse(() => {})).toBe(true);
        expect(getsResponse(() => use(after))).toBe(isServed);
        const expected = isServed || protocol === "tcp" ? [] : [{ by: "tls_changed" }];
        expect(mesh.server.refusals).toMatchObject(expected);
      });
});
