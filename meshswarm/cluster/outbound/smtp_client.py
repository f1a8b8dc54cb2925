"""Hand a mail to an SMTP server."""

import asyncio
import ssl
import textwrap
from email.message import EmailMessage
from email.policy import SMTP
from email.utils import formatdate, make_msgid

import aiosmtplib

from meshswarm.cluster.outbound.http_client import failure_of
from meshswarm.formats.text_codes import MAIL_REFUSED
from meshswarm.model.mail import MailRoute, MailSecurity

SUBJECT_LENGTH = 120

_REFUSED = {
    aiosmtplib.SMTPAuthenticationError: "the mail server refused the login with {status}",
    aiosmtplib.SMTPSenderRefused: "the mail server refused the sender with {status}; check the "
    "login, or name another sender with `from=`",
    aiosmtplib.SMTPDataError: MAIL_REFUSED,
}


async def send_mail(route: MailRoute, text: str) -> str:
    """Return why the server did not accept the mail; empty if it did.

    The first line of the text is also the subject. The caller sets the time limit. The reason has
    none of the server's words, which may repeat the login.
    """
    client = aiosmtplib.SMTP(
        hostname=route.host,
        port=route.port,
        use_tls=route.security is MailSecurity.TLS,
        start_tls=False,
        tls_context=await asyncio.to_thread(ssl.create_default_context),
    )
    try:
        await client.connect()
        return await _converse(client, route, text)
    except aiosmtplib.SMTPRecipientsRefused as error:
        return f"the mail server refused the recipient with {error.recipients[0].code}"
    except aiosmtplib.SMTPResponseException as error:
        words = _REFUSED.get(type(error), "the mail server answered {status}")
        return words.format(status=error.code)
    except OSError as error:
        cause = error.__cause__  # the library wraps the errors of the system and of TLS
        return failure_of(cause if isinstance(cause, OSError) else error, "the mail server")
    except aiosmtplib.SMTPException:
        return "the mail server offers no login with a password"
    finally:
        client.close()


async def _converse(client: aiosmtplib.SMTP, route: MailRoute, text: str) -> str:
    if route.security is MailSecurity.STARTTLS:
        await client.ehlo()
        if not client.supports_extension("starttls"):
            return "the mail server offers no STARTTLS; for a relay of your own, add `tls=none`"
        await client.starttls()
    if route.user is not None:
        await client.login(route.user, route.password or "")
    await client.sendmail(route.sender, [route.recipient], _mail(route, text).as_bytes())
    return ""


def _mail(route: MailRoute, text: str) -> EmailMessage:
    mail = EmailMessage(SMTP)
    mail["From"], mail["To"] = f"meshswarm <{route.sender}>", route.recipient
    # The library would decode an encoded word of RFC 2047, which may hide a line break.
    subject = text.partition("\n")[0].replace("=?", "= ?")
    mail["Subject"] = textwrap.shorten(subject, SUBJECT_LENGTH, placeholder=" ...")
    mail["Date"] = formatdate(usegmt=True)
    mail["Message-ID"] = make_msgid(domain=route.sender.rpartition("@")[2])
    mail["Auto-Submitted"] = "auto-generated"  # RFC 3834: no answer from a vacation program
    mail.set_content(text, cte="quoted-printable")
    return mail
