// A provider on loopback: node provider.mjs PORT REDIRECT_URL. Any login and password work.
import Provider from 'oidc-provider'

const [port, redirect] = process.argv.slice(2)
const provider = new Provider(`http://127.0.0.1:${port}`, {
  clients: [{
    client_id: 'everbell',
    client_secret: 'a secret: 100%',
    redirect_uris: [redirect],
    post_logout_redirect_uris: [redirect.replace(/\/callback$/, '')]
  }],
  claims: { email: ['email', 'email_verified'], groups: ['groups'] },
  pkce: { required: () => true },
  findAccount: (_, sub) => ({
    accountId: sub,
    claims: () => ({ sub, email: `${sub}@example.com`, email_verified: true, groups: [`${sub}s`] })
  })
})
// Its pages would load a font from the internet.
provider.use(async (context, next) => {
  await next()
  if (typeof context.body === 'string') context.body = context.body.replace(/@import url\(.*?\);/g, '')
})
provider.listen(port, '127.0.0.1')
