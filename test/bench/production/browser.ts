// The requests of a browser to an API, and a Lua script that reads all their headers.
import { luaFilter } from "#test/differential/envoy-config.ts";
import { expectResponse } from "./requests.ts";
import { BACKEND, combine, type Features, resource, times } from "./scenario.ts";

/** 2,000 paths, spread evenly over `kinds` routes. */
export const apiPaths = (kinds: number): string[] =>
  times(2_000, (i) => `/api/v1/kind${i % kinds}/${Bun.MD5.hash(`${i}`, "hex").slice(0, 12)}/items`);

/** 20 cookies, which have 1.4 KB together. */
const cookiesOf = (user: number): string =>
  times(20, (i) => `c${i}=${Bun.SHA256.hash(`${user}/${i}`, "hex")}`).join("; ");

export const browser = (): Features => ({
  requests: {
    paths: apiPaths(200),
    headers: {
      "User-Agent": [
        "Mozilla/5.0 (X11; Linux x86_64) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/140.0.0.0 Safari/537.36",
      ],
      Accept: ["application/json, text/plain, */*"],
      "Accept-Encoding": ["gzip, deflate, br, zstd"],
      "Accept-Language": ["en-US,en;q=0.9", "de-DE,de;q=0.9,en;q=0.8"],
      "Cache-Control": ["no-cache"],
      Pragma: ["no-cache"],
      Origin: ["https://shop.example.com"],
      Referer: times(200, (i) => `https://shop.example.com/catalog/${i}?sort=price`),
      "Sec-Ch-Ua": ['"Chromium";v="140", "Not=A?Brand";v="24"'],
      "Sec-Ch-Ua-Mobile": ["?0"],
      "Sec-Ch-Ua-Platform": ['"Linux"'],
      "Sec-Fetch-Dest": ["empty"],
      "Sec-Fetch-Mode": ["cors"],
      "Sec-Fetch-Site": ["same-site"],
      Priority: ["u=1, i"],
      DNT: ["1"],
      "X-Requested-With": ["XMLHttpRequest"],
      "X-Csrf-Token": times(1_000, (user) => Bun.MD5.hash(`${user}`, "hex")),
      "X-Forwarded-For": times(250, (i) => `203.0.113.${i}`),
      Cookie: times(1_000, cookiesOf),
    },
  },
});

const SCRIPT = `
function envoy_on_request(handle)
  local headers, bytes, cookies = handle:headers(), 0, {}
  for name, value in pairs(headers) do bytes = bytes + #name + #value end
  for name, value in string.gmatch(headers:get("cookie") or "", "([^=; ]+)=([^;]*)") do
    cookies[name] = value
  end
  if cookies.c19 == nil then handle:respond({ [":status"] = "401" }, "no session") end
  headers:add("x-session", cookies.c19)
  headers:add("x-header-bytes", tostring(bytes))
end`;

export const luaCookies = (): Features =>
  combine(browser(), {
    resources: () => [
      resource("extensions.istio.io/v1alpha1", "TrafficExtension", "cookies", {
        selector: BACKEND,
        lua: { inlineCode: SCRIPT },
      }),
    ],
    inbound: { filters: [luaFilter(SCRIPT)] },
    verify: (contender) => expectResponse(contender, {}, /^\S+ 401/),
  });
