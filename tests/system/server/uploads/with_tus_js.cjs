// Uploads a file with tus-js-client, resuming an unfinished upload if there is one. Arguments: URL, file,
// destination name, a state file for unfinished uploads, and the number of parallel parts (default 1).
const fs = require('fs')
const tus = require('tus-js-client')

const [endpoint, path, filename, unfinished, parts] = process.argv.slice(2)
const upload = new tus.Upload(fs.createReadStream(path), {
  endpoint,
  headers: { Authorization: `Bearer ${process.env.LARDER_TOKEN}` },
  metadata: { filename, project: 'home' },
  chunkSize: 1 << 20,
  parallelUploads: Number(parts ?? 1),
  urlStorage: new tus.FileUrlStorage(unfinished),
  // The next run must not find the finished upload.
  removeFingerprintOnSuccess: true,
  onError: (error) => {
    console.error(error)
    process.exit(1)
  },
})
upload.findPreviousUploads().then((previous) => {
  if (previous.length > 0) upload.resumeFromPreviousUpload(previous[0])
  upload.start()
})
