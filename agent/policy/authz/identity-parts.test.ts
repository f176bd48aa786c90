// Tests splitting a SPIFFE ID into its parts.
import { expect, test } from "bun:test";
import {
  accountOf,
  namespaceOf,
  principalOf,
  shortIdentity,
  trustDomainOf,
} from "./identity-parts.ts";

const partsOf = (identity: string | undefined) => [
  principalOf(identity),
  trustDomainOf(identity),
  namespaceOf(identity),
  accountOf(identity),
];

test("an identity splits into trust domain, namespace and account, and missing parts are undefined", () => {
  expect(partsOf("spiffe://lab/ns/shop/sa/curl")).toEqual([
    "lab/ns/shop/sa/curl",
    "lab",
    "shop",
    "shop/curl",
  ]);
  expect(partsOf("spiffe://lab/ns/shop/sa/curl/more")[3]).toBe("shop/curl");
  expect(partsOf("spiffe://lab/backend")).toEqual(["lab/backend", "lab", undefined, undefined]);
  expect(partsOf("spiffe://lab")).toEqual(["lab", "lab", undefined, undefined]);
  expect(partsOf(undefined)).toEqual([undefined, undefined, undefined, undefined]);
});

test.each([
  ["spiffe://lab/ns/shop/sa/web", "shop/web"],
  ["spiffe://acme/ns/shop/sa/web", "acme/ns/shop/sa/web"],
  ["spiffe://acme.example/billing", "acme.example/billing"],
  ["user:ann", "user:ann"],
])("a message in the mesh `lab` names %s as %s", (identity, name) => {
  expect(shortIdentity(identity, "lab")).toBe(name);
});
