// openid_provider.js DIRECTORY PORT ALGORITHM SECRET REDIRECT_URI: runs oidc-provider with a new signing key.
//
// The directory has cert.pem, key.pem, and people.json with the claims of each login name. Any password is right.
const { generateKeyPairSync, randomUUID } = require('node:crypto');
const fs = require('node:fs');
const https = require('node:https');
const { pathToFileURL } = require('node:url');

const [directory, port, algorithm, secret, redirectUri] = process.argv.slice(2);
const read = name => fs.readFileSync(`${directory}/${name}`);

function newKey() {
  const pair = algorithm.startsWith('ES')
    ? generateKeyPairSync('ec', { namedCurve: 'P-256' })
    : generateKeyPairSync('rsa', { modulusLength: 2048 });
  return { ...pair.privateKey.export({ format: 'jwk' }), kid: randomUUID() };
}

function findAccount(_context, name) {
  return { accountId: name, claims: () => ({ ...JSON.parse(read('people.json'))[name], sub: name }) };
}

async function main() {
  const { default: Provider } = await import(pathToFileURL(require.resolve('oidc-provider')));
  const provider = new Provider(`https://localhost:${port}`, {
    clients: [{
      client_id: 'eccluster',
      client_secret: secret,
      redirect_uris: [redirectUri],
      id_token_signed_response_alg: algorithm,
    }],
    claims: { openid: ['sub'], profile: ['name'], email: ['email', 'email_verified'], groups: ['groups'] },
    jwks: { keys: [newKey()] },
    pkce: { required: () => true },
    findAccount,
  });
  https.createServer({ key: read('key.pem'), cert: read('cert.pem') }, provider.callback()).listen(port, '127.0.0.1');
}

main();
