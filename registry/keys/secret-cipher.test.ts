// Tests the encryption of stored secrets.
import { expect, test } from "bun:test";
import { SecretCipher } from "./secret-cipher.ts";

const cipher = new SecretCipher(new Uint8Array(32).fill(7));

test("a secret decrypts only with its own name and key, and each encryption differs", () => {
  const sealed = cipher.seal("shop", "the key of a shop");
  expect(cipher.open("shop", sealed)).toBe("the key of a shop");
  expect(cipher.open("bank", sealed)).toBeUndefined();
  expect(new SecretCipher(new Uint8Array(32)).open("shop", sealed)).toBeUndefined();
  expect(cipher.seal("shop", "the key of a shop")).not.toBe(sealed);
});

test("a damaged secret does not decrypt", () => {
  const sealed = cipher.seal("shop", "x");
  for (const text of ["", "AAAA", sealed.slice(4), `${sealed.slice(0, -4)}AAAA`])
    expect(cipher.open("shop", text)).toBeUndefined();
});
