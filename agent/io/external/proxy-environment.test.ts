import { expect, test } from "bun:test";
import { destinationOf, proxyFor } from "./proxy-environment.ts";

const proxyOf = (url: string, env: Record<string, string>) =>
  proxyFor(destinationOf(new URL(url)), env);

test.each([
  [
    "",
    "localhost 127.9.0.1 0x7f.1 [::1] [::ffff:127.0.0.1] 0.0.0.0 localhost.",
    "a.test a.test. 10.0.0.1",
  ],
  ["", "id.auth.svc.cluster.local 240.240.0.9 [2001:2::9]", "localhost.a.test"],
  ["x, *", "a.test 10.0.0.1", ""],
  [" A.test ,,", "a.test b.a.test a.test:1", "ba.test a.test.b"],
  [".a.test,*.b.test", "x.a.test x.b.test", "a.test b.test"],
  [
    "a.test:443,10.0.0.1:1,[fd00::1]:1",
    "a.test 10.0.0.1:1 [fd00::1]:1",
    "a.test:1 10.0.0.1 [fd00::1]",
  ],
  ["10.1.2.3/15,fd00::/8", "10.0.0.1 10.1.255.1 [::ffff:10.0.0.1] [fdff::1]", "10.2.0.1 [a00::1]"],
  ["fd00:0::1,0.1,10.0.0.1/33,x/0", "[fd00::1]", "10.0.0.1 x"],
])("NO_PROXY=%p exempts %p, but not %p", (NO_PROXY, direct, proxied) => {
  const hosts = `${direct} ${proxied}`.trim().split(" ");
  const exempt = hosts.filter(
    (host) => !proxyOf(`https://${host}`, { HTTPS_PROXY: "p", NO_PROXY }),
  );
  expect(exempt.join(" ")).toBe(direct);
});

test("each scheme has its own variable, and the upper case comes first", () => {
  const env = {
    HTTPS_PROXY: "one:1",
    https_proxy: "two",
    HTTP_PROXY: "",
    http_proxy: "https://[fd00::3]",
  };
  expect(proxyOf("https://a.test", env)).toMatchObject({ host: "one", port: 1, isTls: false });
  expect(proxyOf("http://a.test", env)).toMatchObject({ host: "fd00::3", port: 443, isTls: true });
  expect(proxyOf("https://a.test", { HTTP_PROXY: "one" })).toBeUndefined();
  expect(proxyOf("https://a.test", { ...env, no_proxy: "test" })).toBeUndefined();
});

test("a proxy's credentials are decoded, and no error quotes them", () => {
  expect(proxyOf("https://a.test", { HTTPS_PROXY: "CORP%5Cu:ä@%2F@p" })?.headers).toEqual({
    "proxy-authorization": `Basic ${Buffer.from("CORP\\u:ä@/").toString("base64")}`,
  });
  for (const HTTPS_PROXY of ["u:12/34@p", "u:12#34@p", "socks5://u:12@p", "u:12@p:x"])
    expect(() => proxyOf("https://a.test", { HTTPS_PROXY })).toThrow(/^HTTPS_PROXY is invalid\D*$/);
});
