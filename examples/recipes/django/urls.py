from django.http import HttpResponse
from django.middleware.csrf import get_token
from django.urls import include, path
from django.utils.html import format_html

HOME = """<p>Hello, {}</p>
<form method="post" action="/oidc/logout/">
  <input type="hidden" name="csrfmiddlewaretoken" value="{}"><button>Sign out</button>
</form>"""


def home(request):
    if not request.user.is_authenticated:
        return HttpResponse('<a href="/oidc/authenticate/">Log in with your phone</a>')
    return HttpResponse(format_html(HOME, request.user.email, get_token(request)))


urlpatterns = [path("", home)]

# Log in with your phone
urlpatterns += [path("oidc/", include("mozilla_django_oidc.urls"))]
