// An application that starts, writes keys that are spread over all nodes, and exits once NEEDED of
// them are stored. It never repeats connecting or opening the bucket.
const couchbase = require('couchbase')

const env = process.env
const timeout = 60000

// A write is cancelled if its engine dies before answering.
async function write(documents, key) {
  for (let attempt = 1; ; attempt++) {
    try {
      return await documents.upsert(key, 1)
    } catch (err) {
      if (!(err instanceof couchbase.RequestCanceledError) || attempt === 3) throw err
    }
  }
}

async function main() {
  const cluster = await couchbase.connect(env.SEEDS, {
    username: env.LOGIN,
    password: env.PASSWORD,
    security: { trustStorePath: env.CA },
    timeouts: { kvTimeout: timeout, bootstrapTimeout: timeout },
  })
  const documents = cluster.bucket(env.BUCKET).defaultCollection()
  let needed = Number(env.NEEDED)
  await new Promise((resolve, reject) => {
    for (const key of env.KEYS.split(' ')) {
      write(documents, key).then(() => --needed === 0 && resolve(), reject)
    }
  })
}

function fail(...why) {
  console.log(...why)
  process.exit(1)
}

// If the SDK can't open a bucket, it only logs that, and the requests may never end.
console.error = fail
main().then(() => process.exit(0), fail)
