// The driver for ali-ons; see tests/clients/README.md.
'use strict';

const { Consumer, Message, Producer } = require('ali-ons');

const ABSOLUTE = ['__STARTDELIVERTIME', 'TIMER_DELIVER_MS'];

async function send(producer, topic, body, startMs) {
  const [mode, property, number, ...userProperties] = body.split(':');
  if (mode !== 'send' && mode !== 'fail') {
    throw new Error(`unsupported mode: ${mode}`);
  }
  const value = Number(number) + (ABSOLUTE.includes(property) ? startMs : 0);
  const message = new Message(topic, 'tag', body);
  if (property === '__STARTDELIVERTIME') {
    message.setStartDeliverTime(value);
  } else if (property === 'DELAY') {
    message.delayTimeLevel = value;
  } else if (property !== 'none') {
    message.properties[property] = value;
  }
  Object.assign(message.properties, Object.fromEntries(userProperties.map(it => it.split('='))));
  await producer.send(message);
}

async function main(nameSrv, topic, ...cases) {
  // The client requires an HTTP client, but uses it only to ask Alibaba Cloud for a missing nameSrv.
  const httpclient = { request: url => Promise.reject(new Error(`unexpected request to ${url}`)) };
  const consumer = new Consumer({ nameSrv, httpclient, consumerGroup: `consumers-${topic}` });
  consumer.on('error', console.error);
  consumer.subscribe(topic, '*', async message => {
    console.log(`received ${message.body}`);
    return `${message.body}`.startsWith('fail:') ? Consumer.ACTION_RETRY : undefined;
  });
  await consumer.ready();
  const producer = new Producer({ nameSrv, httpclient, producerGroup: `producers-${topic}` });
  for (const body of cases) {
    const startMs = Date.now();
    try {
      await send(producer, topic, body, startMs);
      console.log(`sent ${body} ${startMs} ${Date.now()}`);
    } catch (error) {
      console.log(`failed ${body} ${error.message.replaceAll('\n', ' ')}`);
    }
  }
}

main(...process.argv.slice(2));
