// Tests each form of name against a CA's constraint. certification-path.test.ts uses whole chains.
import { expect, test } from "bun:test";
import { AsnConvert } from "@peculiar/asn1-schema";
import {
  GeneralName,
  GeneralSubtree,
  GeneralSubtrees,
  Name,
  NameConstraints,
  SubjectAlternativeName,
} from "@peculiar/asn1-x509";
import {
  checkNameConstraints,
  NAME_CONSTRAINTS_OID,
  type NameRefusal,
} from "./name-constraints.ts";
import { SAN_OID } from "./x509.ts";
import { x509 } from "./x509-package.ts";

const P256 = { name: "ECDSA", namedCurve: "P-256", hash: "SHA-256" } as const;
const keys = await crypto.subtle.generateKey(P256, false, ["sign", "verify"]);
const UNSUPPORTED = "unsupported_name_constraint";
const OUTSIDE = "name_not_permitted";

/** It is self-issued, which exempts the names of a CA, but not those of a leaf. */
const certificateWith = (oid: string, value: object) =>
  x509.X509CertificateGenerator.createSelfSigned({
    keys,
    signingAlgorithm: P256,
    extensions: [new x509.Extension(oid, true, AsnConvert.serialize(value))],
  });

async function check(name: Partial<GeneralName>, base: Partial<GeneralName>, distances = {}) {
  const subtree = new GeneralSubtree({ base: new GeneralName(base), ...distances });
  const permittedSubtrees = new GeneralSubtrees([subtree]);
  return checkNameConstraints([
    await certificateWith(SAN_OID, new SubjectAlternativeName([new GeneralName(name)])),
    await certificateWith(NAME_CONSTRAINTS_OID, new NameConstraints({ permittedSubtrees })),
  ]);
}

test.each<[keyof GeneralName, string, string, NameRefusal | undefined]>([
  ["dNSName", "a.corp.test", "", undefined],
  ["dNSName", "a.CORP.test", "corp.test", undefined],
  ["dNSName", "acorp.test", "corp.test", OUTSIDE],
  ["dNSName", "corp.test.", "corp.test", UNSUPPORTED],
  ["uniformResourceIdentifier", "https://corp.test:8443/a", "corp.test", undefined],
  ["uniformResourceIdentifier", "https://a.corp.test", "corp.test", OUTSIDE],
  ["uniformResourceIdentifier", "https://corp.test:a@other.test/", "corp.test", UNSUPPORTED],
  ["rfc822Name", "ann@corp.test", "corp.test", undefined],
  ["rfc822Name", "ann@corp.test", "ann@corp.test", undefined],
  ["rfc822Name", "eve@corp.test", "ann@corp.test", OUTSIDE],
  ["rfc822Name", "ann@corp.test@other.test", "corp.test", UNSUPPORTED],
])("the %s %s under the permitted base %p gets %p", async (form, name, base, refusal) => {
  expect(await check({ [form]: name }, { [form]: base })).toBe(refusal);
});

test.each([{ minimum: 1 }, { maximum: 1 }])("a subtree with %j is rejected", async (distances) => {
  const name = { dNSName: "corp.test" };
  expect(await check(name, name, distances)).toBe(UNSUPPORTED);
});

test("the order of the attributes in one part of a directory name does not matter", async () => {
  const named = (text: string) => ({
    directoryName: AsnConvert.parse(new x509.Name(text).toArrayBuffer(), Name),
  });
  expect(await check(named("O=a+OU=b"), named("OU=b+O=a"))).toBeUndefined();
  expect(await check(named("O=a+OU=c"), named("OU=b+O=a"))).toBe(OUTSIDE);
});
