// An issuer that gives tokens to the client `worker`. It prints each GET request as a line of JSON.
//
//   node issuer.js FOLDER PORT KEY...
//
// FOLDER has server.pem, and keeps the keys. The name of a key begins with its algorithm, as in RS256-old.
// FOLDER/PORT-pages.json can replace answers: it maps a path to a status, headers and a body.
import { generateKeyPairSync } from "node:crypto";
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { createServer } from "node:https";
import Provider from "oidc-provider";

const [folder, port, ...kids] = process.argv.slice(2);
const algorithmOf = (kid) => kid.split("-")[0];

function loadKey(kid) {
  const file = `${folder}/${port}-${kid}.json`;
  if (!existsSync(file)) {
    const curves = { ES256: ["ec", { namedCurve: "P-256" }], ES384: ["ec", { namedCurve: "P-384" }], EdDSA: ["ed25519"] };
    const kind = curves[algorithmOf(kid)] ?? ["rsa", { modulusLength: 2048 }];
    const key = generateKeyPairSync(...kind).privateKey.export({ format: "jwk" });
    writeFileSync(file, JSON.stringify({ ...key, kid }));
  }
  return JSON.parse(readFileSync(file));
}

// The query of a request for a token has its `kid` and `seconds`, and may replace fields of its `header` and `claims`.
const provider = new Provider(`https://127.0.0.1:${port}`, {
  jwks: { keys: kids.map(loadKey) },
  clients: [{ client_id: "worker", client_secret: "secret", grant_types: ["client_credentials"], response_types: [] }],
  clientDefaults: { id_token_signed_response_alg: algorithmOf(kids[0]) },
  ttl: { ClientCredentials: (context) => Number(context.query.seconds) },
  features: {
    clientCredentials: { enabled: true },
    devInteractions: { enabled: false },
    resourceIndicators: {
      defaultResource: () => "urn:palisade",
      getResourceServerInfo: ({ query: { kid } }) => ({
        audience: "palisade",
        scope: "",
        accessTokenFormat: "jwt",
        jwt: { sign: { alg: algorithmOf(kid), kid } },
      }),
    },
  },
  formats: {
    customizers: {
      jwt({ query }, _, token) {
        token.header = JSON.parse(query.header ?? "{}");
        Object.assign(token.payload, JSON.parse(query.claims ?? "{}"));
      },
    },
  },
});

const pem = readFileSync(`${folder}/server.pem`);
const answer = provider.callback();
createServer({ cert: pem, key: pem }, (request, response) => {
  if (request.method === "GET") console.log(JSON.stringify({ path: request.url, ...request.headers }));
  const page = JSON.parse(readFileSync(`${folder}/${port}-pages.json`))[request.url];
  if (page) response.writeHead(page.status, page.headers).end(JSON.stringify(page.body));
  else answer(request, response);
}).listen(Number(port), "127.0.0.1");
