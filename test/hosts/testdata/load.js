// An application that makes the same requests as the one in reboot_test.go, and prints a line for
// each. When its standard input ends, it finishes the requests in flight and exits.
const couchbase = require('couchbase')

const env = process.env

function report(kind, key, request) {
  return request.then(() => 'ok', (err) => err.constructor.name).then((outcome) => console.log(kind, key, outcome))
}

async function main() {
  const cluster = await couchbase.connect(env.SEEDS, { username: 'shop', password: env.PASSWORD, security: { trustStorePath: env.CA } })
  const documents = cluster.bucket('orders').defaultCollection()
  await documents.get('order0', { timeout: 60000 })
  const requests = []
  let n = 0
  const ticker = setInterval(() => {
    const old = `order${n++ % Number(env.WRITTEN)}`
    const plain = `node-plain${n}`
    const durable = `node-durable${n}`
    requests.push(
      report('read', old, documents.get(old)),
      report('plain', plain, documents.upsert(plain, 1)),
      report('durable', durable, documents.upsert(durable, 1, { durabilityLevel: couchbase.DurabilityLevel.Majority })),
    )
  }, Number(env.INTERVAL))
  await new Promise((resolve) => process.stdin.on('end', resolve).resume())
  clearInterval(ticker)
  await Promise.all(requests)
  await cluster.close()
}

main()
