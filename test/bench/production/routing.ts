// The actions of a route, applied to a browser's requests.
import { browser } from "./browser.ts";
import { virtualService } from "./matching.ts";
import { expectResponse } from "./requests.ts";
import { combine, type Features } from "./scenario.ts";

export function cors(): Features {
  const corsPolicy = {
    allowOrigins: [{ exact: "https://example.com" }, { regex: "https://[a-z]+\\.example\\.com" }],
    allowMethods: ["GET", "POST"],
    exposeHeaders: ["x-total-count"],
    allowCredentials: true,
  };
  return combine(browser(), virtualService([{ corsPolicy }]), {
    verify: (contender, requests) =>
      expectResponse(contender, requests, /access-control-allow-origin: https:..shop/i),
  });
}
