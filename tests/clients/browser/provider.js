// An OpenID Connect provider for the console's tests: oidc-provider, with a form that takes any
// user name. It prints a line when it listens.
//
//   provider.js PORT REDIRECT_URI...
//
// GET /test/token?claims=JSON      signs a token
// GET /test/groups?user=U&groups=G changes a user's groups
// GET /test/calls                  counts the requests to its token and userinfo endpoints
"use strict";

const crypto = require("node:crypto");
const http = require("node:http");
const { pathToFileURL } = require("node:url");

const [port, ...redirects] = process.argv.slice(2);
const issuer = `http://localhost:${port}`;
const { privateKey } = crypto.generateKeyPairSync("rsa", { modulusLength: 2048 });
const kid = crypto.randomUUID();
const groups = { vera: ["viewers"], rita: ["readers"], otto: ["staff", "operators"], nora: [] };
const FORM = `<!doctype html><title>Provider</title><form><label>User<input name="user"></label>`;

const client = { redirect_uris: redirects, grant_types: ["authorization_code", "refresh_token"] };
const configuration = {
  clients: [
    { ...client, client_id: "console", client_secret: "s3cret+/ %:" },
    { ...client, client_id: "public", token_endpoint_auth_method: "none" },
  ],
  jwks: { keys: [{ ...privateKey.export({ format: "jwk" }), kid }] },
  claims: { profile: ["preferred_username"], groups: ["groups"] },
  cookies: { keys: [kid] },
  features: { devInteractions: { enabled: false } },
  pkce: { required: () => true },
  issueRefreshToken: () => true,
  rotateRefreshToken: true,
  findAccount: (_, sub) => ({
    accountId: sub,
    claims: () => ({ sub, preferred_username: `<b>${sub}</b>`, groups: groups[sub] }),
  }),
};

function sign(claims) {
  const iat = Math.floor(Date.now() / 1000);
  const parts = [{ alg: "RS256", kid }, { iss: issuer, iat, exp: iat + 3600, ...claims }];
  const signed = parts.map((it) => Buffer.from(JSON.stringify(it)).toString("base64url")).join(".");
  return `${signed}.${crypto.sign("sha256", Buffer.from(signed), privateKey).toString("base64url")}`;
}

async function interact(provider, user, request, response) {
  const { params } = await provider.interactionDetails(request, response);
  const accountId = user ?? params.login_hint;
  if (!accountId) return response.setHeader("Content-Type", "text/html").end(FORM);
  const grant = new provider.Grant({ accountId, clientId: params.client_id });
  grant.addOIDCScope(params.scope);
  const result = { login: { accountId }, consent: { grantId: await grant.save() } };
  await provider.interactionFinished(request, response, result);
}

async function main() {
  const { default: Provider } = await import(pathToFileURL(require.resolve("oidc-provider")));
  const provider = new Provider(issuer, configuration);
  const serve = provider.callback();
  let calls = 0;
  const server = http.createServer((request, response) => {
    const { pathname, searchParams: query } = new URL(request.url, issuer);
    calls += ["/token", "/me"].includes(pathname);
    if (pathname === "/test/token") return response.end(sign(JSON.parse(query.get("claims"))));
    if (pathname === "/test/calls") return response.end(`${calls}`);
    if (pathname === "/test/groups") {
      groups[query.get("user")] = query.getAll("groups");
      return response.end();
    }
    if (!pathname.startsWith("/interaction/")) return serve(request, response);
    return interact(provider, query.get("user"), request, response);
  });
  server.listen(port, "127.0.0.1", () => console.log("listening"));
}

main();
