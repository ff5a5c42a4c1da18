// A small client for taskq, written from docs/reference/protocol.md. It repeats what was not answered on
// another connection, and goes to the node that leads.
'use strict'

const net = require('node:net')
const { randomBytes } = require('node:crypto')
const { encode, decode } = require('./codec')

// Code of each request that this client sends. Fields are arrays, in the order of the page's tables.
const CODES = {
  Hello: 0x01, Ping: 0x02, SubmitTask: 0x10, ClaimTask: 0x12, TaskResult: 0x13, Nack: 0x16,
  Heartbeat: 0x18, RegisterWorker: 0x19, DeregisterWorker: 0x1a, QueryStatus: 0x20,
}
const REFUSAL = 0xff
const CANCEL_REQUESTED = 0x70
// A machine may be gone with its node: do not wait long for one address.
const CONNECT_MS = 1000
// An answer that is so late after its deadline does not come any more.
const ANSWER_MS = 3000
const AGAIN = new Set(['NO_LEADER', 'UNAVAILABLE', 'TOO_MANY_REQUESTS', 'TOO_MANY_CONNECTIONS'])

class Refused extends Error {
  constructor([code, message, retryAfterMs = 0, unknown = false]) {
    super(`${code}: ${message}`)
    Object.assign(this, { code, retryAfterMs, unknown })
  }
}

/** A new task id: UUIDv7, made before the first attempt so that a repeat makes no second task. */
function newTaskId() {
  const id = randomBytes(16)
  id.writeUIntBE(Date.now(), 0, 6)
  id[6] = 0x70 | (id[6] & 15)
  id[8] = 0x80 | (id[8] & 63)
  return id
}

class Client {
  /** `url` is taskq://KEY@host:port,host:port; `onCancel(taskId, token)` hears of cancellations. */
  constructor(url, onCancel = () => {}) {
    const [, key, hosts] = /^taskq:\/\/(?:([^@]*)@)?(.+)$/.exec(url)
    this.key = key ? decodeURIComponent(key) : null
    this.addresses = hosts.split(',')
    this.onCancel = onCancel
    this.waiting = new Map() // request id -> what to do with the answer
    this.lastId = 0
    this.socket = null
    this.opening = null
  }

  /** Sends a request until it is answered or `deadlineMs` is over; returns the reply's fields. */
  async request(name, fields, deadlineMs = 30_000) {
    const end = Date.now() + deadlineMs
    for (let pauseMs = 50; ; pauseMs = Math.min(pauseMs * 2, 1000)) {
      try {
        await this.open()
        return await this.send(name, fields, Math.max(end - Date.now(), 1))
      } catch (error) {
        const again = !(error instanceof Refused) || AGAIN.has(error.code) || error.unknown
        if (!again || Date.now() + pauseMs >= end) throw error
        await new Promise((done) => setTimeout(done, Math.random() * pauseMs))
      }
    }
  }

  close() {
    this.socket?.destroy()
  }

  // --- connections

  open() {
    if (this.socket) return Promise.resolve()
    this.opening ??= this.connect().finally(() => { this.opening = null })
    return this.opening
  }

  async connect() {
    let last
    for (const address of [...this.addresses]) {
      try {
        await this.follow(await this.dial(address))
        return
      } catch (error) {
        last = error
      }
    }
    throw last
  }

  /** Goes to the leader where it can be reached; any other node passes requests on. */
  async follow([, , nodeId, leader, , members]) {
    const found = members.find(([id, where]) => id === leader && where)
    if (!found || nodeId === leader) return
    const known = this.socket
    await this.dial(found[1]).then(() => known.destroy(), () => {})
  }

  async dial(address) {
    const [, host, port = 6379] = /^(.*?)(?::(\d+))?$/.exec(address)
    const socket = net.connect({ host: host.replace(/^\[|\]$/g, ''), port: Number(port) })
    socket.setNoDelay(true)
    const timer = setTimeout(() => socket.destroy(new Error(`${address}: no answer`)), CONNECT_MS)
    try {
      await new Promise((done, failed) => socket.once('connect', done).once('error', failed))
      this.read(socket)
      const hello = await this.send('Hello', [[1], 'nodejs-example/1', this.key], 0, socket)
      socket.ping = setInterval(() => this.send('Ping', [], 0, socket).catch(() => {}), hello[7] / 3)
      this.socket = socket
      return hello
    } catch (error) {
      socket.destroy()
      throw error
    } finally {
      clearTimeout(timer)
    }
  }

  // --- frames: 4 bytes length, 1 byte type, payload

  send(name, fields, deadlineMs, socket = this.socket) {
    return new Promise((done, failed) => {
      if (!socket || socket.destroyed) throw new Error('the connection is closed')
      const id = ++this.lastId
      // A node that hangs closes no connection.
      const timer = setTimeout(() => socket.destroy(), deadlineMs + ANSWER_MS)
      this.waiting.set(id, { done, failed, socket, timer })
      const payload = encode([1, id, deadlineMs, fields])
      const head = Buffer.alloc(5)
      head.writeUInt32BE(payload.length + 1)
      head[4] = CODES[name]
      socket.write(Buffer.concat([head, payload]))
    })
  }

  read(socket) {
    let rest = Buffer.alloc(0)
    socket.on('data', (data) => {
      rest = Buffer.concat([rest, data])
      while (rest.length >= 5 && rest.length >= 4 + rest.readUInt32BE()) {
        const end = 4 + rest.readUInt32BE()
        this.take(rest[4], decode(rest.subarray(5, end)), socket)
        rest = rest.subarray(end)
      }
    })
    socket.on('error', () => {})
    socket.on('close', () => {
      clearInterval(socket.ping)
      if (this.socket === socket) this.socket = null
      for (const [id, one] of this.waiting) {
        if (one.socket !== socket) continue
        this.waiting.delete(id)
        clearTimeout(one.timer)
        one.failed(new Error('the connection was lost'))
      }
    })
  }

  take(type, payload, socket) {
    if (type === CANCEL_REQUESTED) return this.onCancel(...payload[1])
    const [, id, fields] = payload
    const one = this.waiting.get(id)
    if (type === REFUSAL && id === 0) return socket.destroy()
    if (!one) return // request id 0: another node leads now, and this one passes requests on
    this.waiting.delete(id)
    clearTimeout(one.timer)
    if (type === REFUSAL) one.failed(new Refused(fields))
    else one.done(fields)
  }
}

module.exports = { Client, Refused, newTaskId }
