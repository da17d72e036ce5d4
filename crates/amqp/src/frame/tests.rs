use amq_protocol::frame::{AMQPFrame, parse_frame};
use amq_protocol::protocol::basic::AMQPMethod as Basic;
use amq_protocol::protocol::{AMQPClass, basic, channel, connection, queue};
use amq_protocol::types::ShortString;
use std::assert_matches;

use super::{Deliver, FRAME_MAX, FRAME_MIN, FrameError, Publish, Writer, parse_method, split};

fn text(name: &str) -> ShortString {
    format!("{name}\0é").into()
}

#[test]
fn methods_with_nul_match_the_library() {
    let exchange = || text("exchange");
    let key = || text("key");
    let methods = [
        Basic::Ack(basic::Ack { delivery_tag: 7, multiple: true }),
        Basic::Nack(basic::Nack { delivery_tag: 7, multiple: false, requeue: true }),
        Basic::GetOk(basic::GetOk {
            delivery_tag: 7,
            redelivered: true,
            exchange: exchange(),
            routing_key: key(),
            message_count: 3,
        }),
        Basic::Return(basic::Return {
            reply_code: 312,
            reply_text: text("why"),
            exchange: exchange(),
            routing_key: key(),
        }),
        Basic::ConsumeOk(basic::ConsumeOk { consumer_tag: text("tag") }),
        Basic::CancelOk(basic::CancelOk { consumer_tag: text("tag") }),
        Basic::Cancel(basic::Cancel { consumer_tag: text("tag"), nowait: true }),
    ];
    let declared = queue::DeclareOk { queue: text("queue"), message_count: 1, consumer_count: 2 };
    let soft = channel::Close { reply_code: 404, reply_text: text("why"), class_id: 50, method_id: 10 };
    let hard = connection::Close { reply_code: 530, reply_text: text("why"), class_id: 60, method_id: 20 };
    let others = [
        AMQPClass::Queue(queue::AMQPMethod::DeclareOk(declared)),
        AMQPClass::Channel(channel::AMQPMethod::Close(soft)),
        AMQPClass::Connection(connection::AMQPMethod::Close(hard)),
    ];

    for method in methods.map(AMQPClass::Basic).into_iter().chain(others) {
        let mut writer = Writer::default();
        writer.method(258, &method);

        let frame = split(writer.unwritten(), FRAME_MAX).unwrap().unwrap();
        assert_eq!(parse_method(frame.payload).as_ref(), Ok(&method));
        assert_eq!(parse_frame(writer.unwritten()), Ok((&[][..], AMQPFrame::Method(258, method))));
    }
}

#[test]
fn delivery_fits_the_limits() {
    let long_key = "é".repeat(200);
    let deliver =
        Deliver { consumer_tag: "c", delivery_tag: 9, is_redelivered: true, exchange: "x", routing_key: &long_key };
    let mut writer = Writer::default();
    writer.set_frame_max(FRAME_MIN);
    writer.deliver(1, &deliver);
    writer.content(1, &[0, 0], &[7; 4089]);

    let expected = basic::Deliver {
        consumer_tag: "c".into(),
        delivery_tag: 9,
        redelivered: true,
        exchange: "x".into(),
        routing_key: "é".repeat(127).into(),
    };
    let (rest, method) = parse_frame(writer.unwritten()).unwrap();
    assert_eq!(method, AMQPFrame::Method(1, AMQPClass::Basic(Basic::Deliver(expected))));

    let (rest, header) = parse_frame(rest).unwrap();
    assert_matches!(header, AMQPFrame::Header(1, header) if header.body_size == 4089);

    let (rest, first) = parse_frame(rest).unwrap();
    assert_eq!(first, AMQPFrame::Body(1, vec![7; 4088]));
    assert_eq!(parse_frame(rest), Ok((&[][..], AMQPFrame::Body(1, vec![7]))));
}

#[test]
fn truncated_publish() {
    let bytes = b"\x01\0\x01\0\0\0\x0B\0\x3C\0\x28\0\0\x01x\x01k\x01\xCE";
    let payload = split(bytes, FRAME_MAX).unwrap().unwrap().payload;
    let expected = Publish { exchange: "x", routing_key: "k", is_mandatory: true, ..Publish::default() };
    assert_eq!(Publish::parse(payload), Ok(expected));

    for length in 0..bytes.len() {
        assert_eq!(split(&bytes[..length], FRAME_MAX), Ok(None));
    }
    for length in 0..payload.len() {
        assert_eq!(Publish::parse(&payload[..length]), Err(FrameError::BadMethod));
    }
}

#[test]
fn size_is_checked_before_the_payload() {
    assert_eq!(split(&[3, 0, 1, 0, 0, 16, 0], FRAME_MIN), Ok(None));
    assert_eq!(split(&[3, 0, 1, 0, 0, 16, 1], FRAME_MIN), Err(FrameError::TooLarge { bytes: 4097, limit: 4096 }));
}
